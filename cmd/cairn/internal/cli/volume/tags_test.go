package volume

import (
	"maps"
	"testing"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
)

// A tag's value is taken literally, including commas, quotes and line breaks.
func TestTagValuesAreLiteral(t *testing.T) {
	values := []string{"anna,note=b", "a, b", `say "hi"`, "one\ntwo", `"x"`, "a=b", "", " größe "}
	for _, v := range values {
		var r volumeops.CreateVolume
		err := command.Bind(&cobra.Command{}, &r).ParseFlags([]string{"--tag", "k=" + v, "--tag=also=" + v})
		if want := map[string]string{"k": v, "also": v}; err != nil || !maps.Equal(r.Tags, want) {
			t.Errorf("%q makes %q, %v", v, r.Tags, err)
		}
	}
	cmd := volumeSet(&command.Cluster{})
	if err := cmd.ParseFlags([]string{"--untag", "a, b", "--untag", `"c"`}); err != nil {
		t.Fatal(err)
	}
	if got, err := cmd.Flags().GetStringArray("untag"); err != nil || len(got) != 2 || got[0] != "a, b" || got[1] != `"c"` {
		t.Errorf("--untag: %q, %v", got, err)
	}
	for _, bad := range []string{"", "x", "=y", "a\nb=c"} {
		if err := cmd.Flags().Set("tag", bad); err == nil {
			t.Errorf("%q is a tag", bad)
		}
	}
}

// A value cannot imitate another tag or send escape sequences to the terminal.
func TestTagsAreQuotedInTables(t *testing.T) {
	got := health.FormatTags(map[string]string{"b": "x\nstate  lost", "a": "1", "c": "\x1b[31mred", "d": "a b=c", "größe": "10,5"})
	if want := `a=1 b="x\nstate  lost" c="\x1b[31mred" d="a b=c" größe=10,5`; got != want {
		t.Errorf("%s, not %s", got, want)
	}
}
