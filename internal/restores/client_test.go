package restores

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func leaderOf(restore uint64) *node {
	return &node{lineage: &pb.Lineage{Founders: []uint64{restore}, StartedUnixNs: int64(restore)}, states: true, leads: true}
}

func TestLoginKeepsTheLatestRestore(t *testing.T) {
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	must(t, os.WriteFile(filepath.Join(dir, File), []byte("corrupt"), 0o600))
	slow := OfLogin(dir, log)
	leaderOf(2).heardThrough(t, OfLogin(dir, log))
	leaderOf(1).heardThrough(t, slow)
	if status, watch := leaderOf(1).heardThrough(t, OfLogin(dir, log)); !status || watch {
		t.Errorf("an old leader's status is accepted: %v, its watch: %v", status, watch)
	}
}

func TestLoginWorksWithoutItsRecord(t *testing.T) {
	f := OfLogin(filepath.Join(t.TempDir(), "missing"), slog.New(slog.DiscardHandler))
	for i, c := range []struct {
		node *node
		want bool
	}{
		{leaderOf(1), true},
		{&node{}, false},
		{&node{lineage: &pb.Lineage{Directory: 7}, states: true}, true},
		{&node{denies: true}, true},
		{&node{denies: true, states: true}, false},
	} {
		if _, got := c.node.heardThrough(t, f); got != c.want {
			t.Errorf("node %d is accepted: %v", i, got)
		}
	}
}
