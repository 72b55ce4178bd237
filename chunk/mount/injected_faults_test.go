package mount

import (
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// followRules returns a function that changes the faults of the store that is opened with cfg.
func followRules(t *testing.T, cfg *Config) (inject func(rules string)) {
	next := make(chan func() (disk.Rules, bool))
	cfg.Rules, cfg.NextRules = disk.Rules{}, func() (disk.Rules, bool) {
		select {
		case f := <-next:
			return f()
		default:
			return nil, false
		}
	}
	return func(text string) {
		rules, err := disk.ParseRules(text)
		must(t, err)
		next <- func() (disk.Rules, bool) { return rules, true }
		next <- func() (disk.Rules, bool) { return nil, false } // the next poll finds the rules in effect
	}
}

// The staging area takes writes from a store whose disk fails them, and the flush reports the failure.
func TestInjectedFaultsLieBelowTheStagingArea(t *testing.T) {
	dir, id := t.TempDir(), ids.NewStoreID()
	cfg := Config{Path: filepath.Join(dir, "store"), SizeBytes: 16 << 20, Thin: true, Cluster: "c", Boot: "b", Dir: dir, Number: 1}
	inject := followRules(t, &cfg)
	must(t, Create(cfg, id))
	t.Cleanup(func() { must(t, removeStageFile(dir, id)) })
	s, err := Open(cfg, id)
	must(t, err)
	must(t, s.Unstaged())
	in, version := make(sink, 1), uint64(0)
	write := func() {
		t.Helper()
		version++
		s.Submit([]*wire.Request{{Kind: wire.Zero, Volume: 1, Chunk: 1, Count: 1, Version: ids.MakeVersion(1, version)}}, in)
		must(t, (<-in).Err())
	}
	flush := func() { s.Submit([]*wire.Request{{Kind: wire.Flush, Volume: 1}}, in) }
	write()
	flush()
	must(t, (<-in).Err())

	inject("write fails EIO")
	write()
	if flush(); (<-in).Err() == nil || s.Close() == nil {
		t.Error("the store has not noticed that its disk fails writes")
	}
}

// A host judges a disk by its oldest operation, so that must include one that a rule holds up.
func TestInjectedHangHasAnAge(t *testing.T) {
	dir, id := t.TempDir(), ids.NewStoreID()
	cfg := Config{Path: filepath.Join(dir, "store"), SizeBytes: 16 << 20, Thin: true, Cluster: "c", Boot: "b", Dir: dir, Number: 1}
	inject := followRules(t, &cfg)
	must(t, Create(cfg, id))
	s, err := Open(cfg, id)
	must(t, err)
	inject("any hangs")
	done := make(chan error, 1)
	s.disk.Submit(&disk.Op{Kind: disk.Read, Bufs: [][]byte{disk.Aligned(disk.Align)}, Done: func(err error) { done <- err }})
	inject("any hangs; sync lost") // time passes
	if s.OldestOperation() == 0 {
		t.Error("a hung read has no age")
	}
	inject("")
	must(t, <-done)
	must(t, s.Close())
	if age := s.OldestOperation(); age != 0 {
		t.Errorf("an operation is %v old after the hang", age)
	}
}
