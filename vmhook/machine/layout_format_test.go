package machine

import (
	"os"
	"strings"
	"testing"
)

// The fixture is the record of a VM of an earlier release that has been restarted with layout
// version 4. Its devices must stay the same in every later release, or it could not migrate to one.
func TestLayout4FixtureGivesTheSameMachine(t *testing.T) {
	rec, err := loadRecord("testdata/layout4", "web")
	if err != nil {
		t.Fatal(err)
	}
	s, f := &rec.Spec, os.Stdin
	s.NICs[0].Host, s.NICs[0].Second, s.NICs[0].More = f, f, []*os.File{f, f} // two queues with vhost-net
	args, err := argv(s, filesOf("/c/host-1/vm", s.Name), rec.Accel, true)
	if err != nil {
		t.Fatal(err)
	}
	const file = "testdata/layout4/argv.golden"
	got := strings.ReplaceAll(strings.Join(args, " "), " -", "\n-") + "\n"
	if *update {
		if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if want, err := os.ReadFile(file); err != nil || got != string(want) || rec.Version != recordVersion {
		t.Errorf("%s differs (%v):\n%s", file, err, got)
	}
}
