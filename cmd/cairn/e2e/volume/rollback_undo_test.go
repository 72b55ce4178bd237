package volume_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestRollbackCanBeUndone(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	n.OK("volume", "create", "base", "--size", "8M")
	n.OK("snapshot", "create", "base@s")
	n.OK("snapshot", "clone", "base@s", "v")
	n.WriteTo("v", 1)
	n.OK("snapshot", "create", "v@s")
	n.WriteTo("v", 2)
	n.OK("volume", "detach", "v", "--force")
	undo := regexp.MustCompile(`v@before-rollback-\d+`).FindString(n.Cairn("snapshot", "rollback", "v@s").Err)
	if undo == "" || n.Image("v")[0] != 1 {
		t.Fatalf("the rollback has failed, or names no undo: %q", undo)
	}
	if shown := n.OK("snapshot", "ls", "v") + n.OK("volume", "show", "v", "-o", "json"); strings.Contains(shown, "before-rollback") {
		t.Errorf("a program would find a snapshot that it has not taken: %s", shown)
	}
	if listed := n.OK("snapshot", "ls", "v", "--all"); !strings.Contains(listed, undo) {
		t.Errorf("--all lists %s", listed)
	}
	n.OK("snapshot", "rm", "v@s", "--wait")
	n.OK("snapshot", "rollback", undo)
	n.Fails("add --drop-snapshots to delete before-rollback-", "volume", "flatten", "v")
	n.Fails("add --drop-snapshots to delete before-rollback-", "volume", "resize", "v", "--size", "4M")
	n.OK("volume", "flatten", "v", "--drop-snapshots")
	if got := n.Image("v")[0]; got != 2 {
		t.Errorf("after the undo, the volume has %d", got)
	}
}
