package scenario

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/proto/status"
)

// Every built-in scenario has a question, names the guarantees it checks, and is short.
func TestLibrary(t *testing.T) {
	all, err := Library()
	if err != nil {
		t.Fatal(err)
	}
	if len(all) < 8 {
		t.Errorf("only %d scenarios", len(all))
	}
	for _, s := range all {
		if !strings.HasSuffix(s.Question, "?") && !strings.HasSuffix(s.Question, ".") || len(s.Question) > 100 {
			t.Errorf("%s: the question is %q", s.Name, s.Question)
		}
		if n := strings.Count(s.Text, "\n"); n > 15 {
			t.Errorf("%s has %d lines, more than 15", s.Name, n)
		}
		if len(s.Check)+len(s.Play) == 0 {
			t.Errorf("%s checks nothing", s.Name)
		}
		if _, err := s.Rounds(); err != nil {
			t.Errorf("%s: %v", s.Name, err)
		}
	}
}

func TestParse(t *testing.T) {
	s, err := Parse("mine", `# Is my cluster ready?
hosts 4
volume 1G 2        # two copies
load blocks 500
load metadata
keep 3 host
every 5s..9s 50% kill host
at 3s cut host-2 2s in
check P1 P7 P1
need 20 operations
need 2 faults
for 90s
`)
	if err != nil {
		t.Fatal(err)
	}
	if s.Question != "Is my cluster ready?" || s.Hosts != 4 || s.Metas != 3 || s.Bytes != 1<<30 || s.Copies != 2 || len(s.Check) != 2 || s.Ops != 20 || s.Faults != 2 || s.For != 90*time.Second {
		t.Errorf("%+v", s)
	}
	if l, ok := s.Has("blocks"); !ok || l.Rate != 500 || len(s.Loads) != 2 || len(s.Script.Rules) != 2 || s.Script.Keep["host"] != 3 {
		t.Errorf("%+v", s)
	}
}

// Sequential faults end after the last one, or repeat if the round has a length.
func TestParseSequentialFaults(t *testing.T) {
	for text, again := range map[string]bool{"": false, "for 5s": true} {
		s, err := Parse("x", "then kill host\nthen cut host-2 1s in\n"+text)
		if err != nil || !s.InTurn || s.Again != again || len(s.Script.Rules) != 2 || s.Script.Rules[1].How != "in" {
			t.Errorf("%q: %+v, %v", text, s, err)
		}
	}
}

func TestParseDisks(t *testing.T) {
	for text, want := range map[string]cluster.Disks{
		"":                             {},
		"disks used":                   {Used: true},
		"disks no-discard":             {NoDiscard: true},
		"disks no-discard used":        {Used: true, NoDiscard: true},
		"disks used\ndisks no-discard": {Used: true, NoDiscard: true},
	} {
		s, err := Parse("x", text)
		if err != nil || s.Disks != want {
			t.Errorf("%q: %+v, %v", text, s, err)
		}
	}
}

// A round must not pass on other disks than its scenario names.
func TestRoundsNeedTheirDisks(t *testing.T) {
	for disks, want := range map[string]status.Kind{"": status.Invalid, "disks used": status.Invalid, "disks used no-discard": status.OK} {
		s, err := Parse("x", "play crashes used-disks\n"+disks)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.Rounds(); status.Of(err) != want {
			t.Errorf("%q: %v", disks, err)
		}
	}
}

// An invalid file gives a one-line error that names the line.
func TestParseErrors(t *testing.T) {
	for text, want := range map[string]string{
		"hosts many":                       `line 3, "hosts many": expected a number from 1 to 16`,
		"metas 2":                          `metadata nodes must be 1, 3 or 5`,
		"volume 1G":                        `as in volume 256M 3`,
		"volume 1M 3":                      `at least 128M`,
		"load coffee":                      `the loads are blocks`,
		"load blocks fast":                 `expected a number from 1`,
		"load guest\nload guest":           `line 4, "load guest": duplicate load`,
		"check P12":                        `unknown guarantee "P12"`,
		"need some operations":             `expected need NUMBER operations`,
		"for ever":                         `expected a duration from 1s to 1h`,
		"patience":                         `as in patience 1m`,
		"load fill\nload lifecycle":        `the other loads need free space`,
		"load vms\nload guest":             `needs 3 or more hosts`,
		"at 1s cut host-1 1s cat":          `"cat" is not a valid argument`,
		"at 1s hang host 1s trim":          `"trim" is not a valid argument`,
		"at 1s unreadable host 1s 2M..1M":  `for example, write unreadable host 5s 0..64M`,
		"at 1s unreadable host 1s 1M":      `"1M" is not a valid argument`,
		"disks":                            `as in disks used no-discard`,
		"disks used new":                   `line 3, "disks used new": expected used, no-discard or both`,
		"then system-full meta 1s 5%":      `for example, write system-full host 5s 40M`,
		"then system-slow meta leader":     `needs a duration`,
		"then system-read-only host 1s 2s": `and nothing after that`,
		"at 1s lose all 5s":                `only kill, pause and unplug apply to all`,
		"play":                             `name the scenarios`,
		"play crashes\nload blocks":        `cannot have its own faults or loads`,
		"every 3s melt host":               `line 3, "every 3s melt host": unknown fault "melt"`,
		"kill host":                        `line 3, "kill host": a line begins with at, every, then,`,
		"laod exec true":                   `patience, load, verify`,
		"then cutt host-2 3s":              `line 3, "then cutt host-2 3s": unknown fault "cutt"`,
		"at 3s wipe meta":                  `wipe applies only to hosts`,
		"then kill host\nat 3s kill meta":  `write then before all of them`,
		"hosts 2\nvolume 1G 3":             `3 replicas need as many hosts`,
	} {
		_, err := Parse("x", "# ?\n\n"+text)
		if !errors.Is(err, status.Invalid) || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%q: got %v, want Invalid with %q", text, err, want)
		}
	}
}

// The verdict in the last line of a saved run must not become the headline of its repetition.
func TestSavedRunKeepsItsHeadline(t *testing.T) {
	s, err := Parse("mine", "at 1s kill host")
	if err == nil {
		s, err = Parse("saved", s.RunLines(1, nil)+"# failed: 1 faults")
	}
	if err != nil || s.Question != "mine" {
		t.Errorf("%+v, %v", s, err)
	}
}

// Any input gives either a playable scenario or an error of kind Invalid.
func FuzzParse(f *testing.F) {
	f.Fuzz(func(t *testing.T, text string) {
		s, err := Parse("x", text)
		if err != nil {
			if !errors.Is(err, status.Invalid) {
				t.Fatalf("%q: %v has no kind", text, err)
			}
			return
		}
		if s.Copies > s.Hosts || s.Bytes < minBytes || len(s.Loads) == 0 || s.For <= 0 || len(s.Play) > 0 && len(s.Script.Rules) > 0 {
			t.Fatalf("%q: %+v", text, s)
		}
	})
}
