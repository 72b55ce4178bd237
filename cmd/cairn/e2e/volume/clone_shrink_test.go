package volume_test

import (
	"bytes"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// Data that a shrink discarded from a clone does not reappear when the clone grows again: not for
// open clients, nor in later snapshots, clones and backups. Data that undo-shrink restored appears
// in them.
func TestCloneShrinkDiscardsParentData(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	repo := n.Beside("repo")
	n.OK("volume", "create", "o", "--size", "256M")
	io := func(uri string, cmds ...string) {
		t.Helper()
		args := []string{"-f", "raw", uri}
		for _, c := range cmds {
			args = append(args, "-c", c)
		}
		testkit.Tool(t, "qemu-io", args...)
	}
	io(n.OK("volume", "attach", "o"), "write -P 7 200M 4k", "write -P 6 10M 4k", "flush")
	n.OK("volume", "detach", "o")
	n.OK("volume", "snapshot", "o", "--name", "s")
	n.OK("volume", "clone", "o@s", "c")
	uri := n.OK("volume", "attach", "c")

	n.OK("volume", "resize", "c", "--size", "128M", "--discard-tail")
	n.OK("volume", "backup", "c", repo) // a backup while the volume is shrunk
	n.OK("volume", "undo-shrink", "c")
	io(uri, "read -P 7 200M 4k")
	whole := n.Image("c")
	n.OK("volume", "backup", "c", repo)
	n.OK("volume", "restore", repo, "c", "back")
	if !bytes.Equal(n.Image("back"), whole) {
		t.Fatal("a backup lacks what an undone shrink has brought back")
	}
	for _, s := range testkit.Decode[health.Volume](t, n.OK("volume", "show", "c", "-o", "json")).Snapshots {
		n.OK("volume", "snapshot", "rm", "c@"+s, "--wait")
	}

	n.OK("volume", "resize", "c", "--size", "128M", "--discard-tail")
	n.OK("volume", "undo-shrink", "c", "--forget")
	testkit.Until(t, "the volume grows again", func() bool { return n.Cairn("volume", "resize", "c", "--size", "256M").Status == 0 })
	io(uri, "read -P 0 200M 4k", "write -P 9 201M 4k", "read -P 0 200M 4k", "read -P 6 10M 4k", "flush")
	want := n.Image("c")
	n.OK("volume", "snapshot", "c", "--name", "t")
	n.OK("volume", "clone", "c@t", "d")
	for _, x := range []string{"c@t", "d"} {
		if !bytes.Equal(n.Image(x), want) {
			t.Fatalf("%s shows something else than the clone", x)
		}
	}
	for _, r := range testkit.Decode[diffView](t, n.OK("volume", "diff", "c", "-o", "json")).Ranges {
		if r.Offset >= 128<<20 && (r.Offset != 201<<20 || r.Length != 4096) {
			t.Errorf("beyond the cut there is %+v", r)
		}
	}
	n.OK("volume", "flatten", "d")
	n.OK("volume", "backup", "c", repo)
	n.OK("volume", "restore", repo, "c", "again")
	for _, x := range []string{"d", "again"} {
		if !bytes.Equal(n.Image(x), want) {
			t.Fatalf("%s shows something else than the clone", x)
		}
	}
}
