package volume_test

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// A clone, and a clone of that clone, show their parent's data plus their own writes. A parent
// cannot be removed until its clones are flattened.
func TestCloneChainFlattenAndRollback(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	base := n.Beside("")
	raw, qcow := filepath.Join(base, "raw"), filepath.Join(base, "debian.qcow2")
	img := make([]byte, 64<<20)
	for i := range img[:20<<20] {
		img[i] = byte(i>>12 + i)
	}
	if err := os.WriteFile(raw, img, 0o600); err != nil {
		t.Fatal(err)
	}
	testkit.Tool(t, "qemu-img", "convert", "-O", "qcow2", raw, qcow)
	n.OK("volume", "import", "debian", qcow)
	n.OK("volume", "snapshot", "debian", "--name", "gold")
	write := func(vol, cmd string) {
		t.Helper()
		testkit.Tool(t, "qemu-io", "-f", "raw", n.OK("volume", "attach", vol), "-c", cmd, "-c", "flush")
	}
	write("debian", "write -P 9 0 1M") // the clones must not see it
	n.OK("volume", "clone", "debian@gold", "a")
	if !bytes.Equal(n.Image("a"), img) {
		t.Fatal("the clone does not show the image")
	}
	write("a", "write -P 1 1000k 3k") // partial blocks
	write("a", "write -z 4M 64k")
	write("a", "write -P 2 50M 4k")
	want := bytes.Clone(img)
	fill := func(b []byte, v byte) {
		for i := range b {
			b[i] = v
		}
	}
	fill(want[1000<<10:1003<<10], 1)
	fill(want[4<<20:4<<20+64<<10], 0)
	fill(want[50<<20:50<<20+4096], 2)
	if !bytes.Equal(n.Image("a"), want) {
		t.Fatal("the clone does not show what was written")
	}
	n.OK("volume", "snapshot", "a", "--name", "s")
	n.OK("volume", "clone", "a@s", "b")
	write("b", "write -P 3 2M 4k")
	wantB := bytes.Clone(want)
	fill(wantB[2<<20:2<<20+4096], 3)
	if !bytes.Equal(n.Image("b"), wantB) {
		t.Fatal("the clone of the clone shows something else")
	}
	if out := testkit.Tool(t, "nbdinfo", n.OK("volume", "attach", "a@s")); !strings.Contains(out, "is_read_only: true") {
		t.Fatalf("a snapshot is not read-only: %s", out)
	}
	if !bytes.Equal(n.Image("debian@gold"), img) {
		t.Fatal("the snapshot has changed")
	}
	n.Fails("clones that read from it: a:", "volume", "snapshot", "rm", "debian@gold")
	n.OK("volume", "detach", "debian")
	n.Fails("clones that read from it: a:", "volume", "rm", "debian")
	n.Fails("its snapshots still read from its parent: delete s", "volume", "flatten", "a")
	n.OK("volume", "flatten", "b")
	n.OK("volume", "detach", "a@s")
	n.OK("volume", "snapshot", "rm", "a@s", "--wait")
	n.OK("volume", "flatten", "a")
	n.OK("volume", "snapshot", "rm", "debian@gold", "--wait")
	n.OK("volume", "rm", "debian", "--now")
	if !bytes.Equal(n.Image("a"), want) || !bytes.Equal(n.Image("b"), wantB) {
		t.Fatal("a flattened clone shows something else")
	}
	n.OK("volume", "snapshot", "a", "--name", "before")
	write("a", "write -P 7 0 8M")
	n.Fails("attached on host", "volume", "rollback", "a@before")
	n.OK("volume", "detach", "a")
	n.OK("volume", "rollback", "a@before")
	if !bytes.Equal(n.Image("a"), want) {
		t.Fatal("the rolled back volume shows something else")
	}
	began := time.Now()
	n.OK("volume", "clone", "a@before", "c")
	t.Logf("a clone took %v, the command's start included", time.Since(began))
}
