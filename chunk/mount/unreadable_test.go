package mount

import (
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// age makes the failures of a store's last attempt older.
func age(key storeAt, by time.Duration) {
	last, _ := unreadable.Load(key)
	since, _ := last.(failingSince)
	for off, t := range since {
		since[off] = t.Add(-by)
	}
}

func TestOpenGivesUpOnlyBlocksThatStayUnreadable(t *testing.T) {
	dir, id := t.TempDir(), ids.NewStoreID()
	cfg := Config{Path: filepath.Join(dir, "store"), SizeBytes: 16 << 20, Thin: true, Cluster: "c", Boot: "b", Dir: dir, Number: 1}
	must(t, Create(cfg, id))
	t.Cleanup(func() { must(t, removeStageFile(dir, id)) })
	const one, other, both = "read at 8K..12K fails EIO", "read at 12K..16K fails EIO", "read at 8K..16K fails EIO"
	for i, try := range []struct {
		after time.Duration
		rules string
		opens bool
	}{
		{0, one, false},
		{patiencePerBlock / 2, one, false},
		{maxPatience, "", true},
		{maxPatience, one, false}, // it has been readable since
		{maxPatience, other, false},
		{maxPatience, "read fails EIO", false},
		{maxPatience, "read fails EIO", false}, // the whole disk is never given up
		{0, both, false},
		{patiencePerBlock, both, false},
		{patiencePerBlock, both, true},
	} {
		age(storeAt{id, cfg.Path}, try.after)
		var err error
		cfg.Rules, err = disk.ParseRules(try.rules)
		must(t, err)
		s, err := Open(cfg, id)
		if err == nil {
			must(t, s.Close())
		}
		var problem *Problem
		if (err == nil) != try.opens || err != nil && status.Of(err) != status.IO || i == 0 && !errors.As(err, &problem) {
			t.Fatalf("attempt %d: %v", i, err)
		}
	}
}
