package config

import (
	"strings"
	"testing"
)

func TestLearnedMetaYieldsToANewConfiguration(t *testing.T) {
	c := &Host{Dir: t.TempDir(), Meta: []string{"a:1"}}
	if err := c.SaveLearnedMeta([]string{"b:1", "c:1"}); err != nil {
		t.Fatal(err)
	}
	for configured, want := range map[string]string{"a:1": "b:1 c:1 a:1", "c:1": "b:1 c:1", "restored:1": "restored:1"} {
		if c.Meta = []string{configured}; strings.Join(c.MetaAddrs(), " ") != want {
			t.Errorf("with %s: %v", configured, c.MetaAddrs())
		}
	}
}

func TestTakeMoveAcceptsOnlyTheAnnouncedMoveOnce(t *testing.T) {
	dir := t.TempDir()
	if err := (&Host{Dir: dir, Control: "a:1"}).AnnounceMove("a:1", "b:1"); err != nil {
		t.Fatal(err)
	}
	moved, clone := &Host{Dir: dir, Control: "b:1"}, &Host{Dir: dir, Control: "c:1"}
	if got := [...]bool{clone.TakeMove("a:1"), moved.TakeMove("d:1"), moved.TakeMove("a:1"), moved.TakeMove("a:1")}; got != [4]bool{2: true} {
		t.Error(got)
	}
}

func TestMovesKeepOtherAddresses(t *testing.T) {
	moves := MovesTo("fd00::1", &Host{Control: "10.0.0.1:7111", Data: "10.0.0.1:7110,10.1.0.1:7110"}, nil)
	got := WithMeta(moves.Apply("meta = [\n '[fd00::2]:1', # [old]\n] # nodes\ndata = \"10.0.0.1:7110,10.1.0.1:7110\" # not 110.0.0.1:7110\n"), []string{"a:1"})
	if got != "meta = [\"a:1\"] # nodes\ndata = \"[fd00::1]:7110,10.1.0.1:7110\" # not 110.0.0.1:7110\n" {
		t.Error(got)
	}
}
