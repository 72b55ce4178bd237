package host

import (
	"slices"
	"testing"
)

func TestHardwareIsCheckedOnlyAfterChange(t *testing.T) {
	var c hardwareChecks
	machines := map[string]string{"a": "1", "b": "1"}
	expect := func(when string, check func() bool, want ...string) {
		t.Helper()
		var got []string
		c.run(machines, func(name string) bool { got = append(got, name); return check() })
		if slices.Sort(got); !slices.Equal(got, want) {
			t.Errorf("%s, it checks %q, want %q", when, got, want)
		}
	}
	ok := func() bool { return true }
	expect("at first", ok, "a", "b")
	expect("while idle", ok)
	machines["a"] = "2"
	expect("after a hot-plug", func() bool { return false }, "a")
	expect("after a failure", ok, "a")
	c.changed("b")
	expect("after a change of the definition", func() bool { c.changed("b"); return true }, "b")
	expect("after a change during the check", ok, "b")
	c.changed("")
	expect("after missed changes", ok, "a", "b")
	expect("while idle again", ok)
}
