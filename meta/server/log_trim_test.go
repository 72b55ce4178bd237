package server

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func updateTags(set map[string]string, remove ...string) *pb.Command {
	return &pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{Volume: "v", SetTags: set, RemoveTags: remove}}}
}

func TestRefusedLargeCommandIsNotLogged(t *testing.T) {
	s, err := solo(t, t.TempDir(), nil)
	if err != nil {
		t.Fatal(err)
	}
	ctx, c := t.Context(), soloClient(t, s)
	hostUp(t, ctx, c, 1)
	must(t, ctx, c, create("v"))
	long := strings.Repeat("x", 100_000)
	if _, err := c.Do(ctx, updateTags(map[string]string{"k": long})); !errors.Is(err, status.Invalid) || !strings.Contains(err.Error(), "invalid tag") {
		t.Fatalf("a long tag: %v", err)
	}
	for i := range s.raft.Load().LastIndex() {
		var l raft.Log
		if err := s.logs.GetLog(i+1, &l); err != nil || bytes.Contains(l.Data, []byte(long)) {
			t.Errorf("entry %d has %d bytes: %v", i+1, len(l.Data), err)
		}
	}
	if v := must(t, ctx, c, updateTags(map[string]string{"k": "x"}, long)).Volume; v.Tags["k"] != "x" {
		t.Errorf("a valid large command has left the tags %v", v.Tags)
	}
}

// The file shrinks while commands are committed. The remaining entries and the vote survive, and
// suffice even if the newest snapshot and the state are lost.
func TestLogIsBoundedInBytes(t *testing.T) {
	dir := t.TempDir()
	s, err := solo(t, dir, nil)
	if err != nil {
		t.Fatal(err)
	}
	ctx, c := t.Context(), soloClient(t, s)
	hostUp(t, ctx, c, 1)
	must(t, ctx, c, create("v"))
	const commands = 56
	long := strings.Repeat("x", 1_000_000)
	for i := range commands {
		must(t, ctx, c, updateTags(map[string]string{fmt.Sprint(i): "set"}, long))
	}
	until(t, func() string {
		if st, err := os.Stat(filepath.Join(dir, "raft.db")); err != nil {
			t.Fatal(err)
		} else if st.Size() > 48<<20 {
			return fmt.Sprintf("the log has %d MiB", st.Size()>>20)
		}
		return ""
	})
	must(t, ctx, c, updateTags(map[string]string{"last": "set"}))
	r, snaps := s.raft.Load(), s.snaps
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	all, err := snaps.List()
	if err != nil || len(all) == 0 {
		t.Fatalf("%d snapshots: %v", len(all), err)
	}
	if err := errors.Join(os.Truncate(filepath.Join(snaps.dir, all[0].ID, "state.bin"), 0), os.RemoveAll(filepath.Join(dir, "state"))); err != nil {
		t.Fatal(err)
	}
	if s, err = solo(t, dir, nil); err != nil {
		t.Fatal(err)
	}
	if s.oldTerm != r.CurrentTerm() {
		t.Errorf("the term is %d, and was %d", s.oldTerm, r.CurrentTerm())
	}
	if got := volumes(t, ctx, soloClient(t, s)); len(got) != 1 || len(got[0].Tags) != commands+1 {
		t.Errorf("after a restart: %v", got)
	}
}
