package volume_test

import (
	"bytes"
	"errors"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/status"
)

// exportAround exports a volume to a pipe, and calls meanwhile while the pipe stalls the export.
func exportAround(n *testkit.Cluster, volume string, meanwhile func()) (image []byte, err error) {
	r, w, err := os.Pipe()
	n.Must(err)
	done := make(chan error, 1)
	s := n.Session()
	go func() {
		done <- errors.Join(volumeops.Volumes(s).ExportStream(n.T.Context(), volume, w, volumeops.ExportVolume{}), w.Close())
	}()
	first := make([]byte, 1)
	if _, err := io.ReadFull(r, first); err != nil {
		n.T.Fatal(<-done)
	}
	meanwhile()
	rest, err := io.ReadAll(r)
	n.Must(errors.Join(err, r.Close()))
	return append(first, rest...), <-done
}

func TestExportFromAFullStore(t *testing.T) {
	t.Parallel()
	p := &fullPool{Cluster: testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1", "--store-size", "256M"), devs: map[string]*nbdclient.Client{}, written: map[string]int64{}}
	const size = 32 << 20
	p.OK("store", "compression", "--set", "off")
	p.OK("volume", "create", "v", "--size", "32M", "--replicas", "1")
	p.OK("volume", "create", "filler", "--size", "170M", "--replicas", "1")
	p.attach("v", "filler")
	for off := int64(0); off < size; off += poolPiece {
		p.Must(p.write("v", 1, off))
	}
	for off := int64(0); off < 170<<20; off += poolChunk { // a new chunk would be refused before the store is full
		p.Must(p.write("filler", 1, off))
	}
	if err := p.fill("filler"); !errors.Is(err, status.NoSpace) {
		t.Fatalf("the store is not full: %v", err)
	}
	image, err := exportAround(p.Cluster, "v", func() {
		if err := p.write("v", 2, size-poolPiece); err != nil && !errors.Is(err, status.NoSpace) { // the old block must stay
			t.Errorf("a write during the export: %v", err)
		}
	})
	if err != nil || bytes.Count(image, []byte{1}) != size {
		t.Fatalf("the export is torn, or has failed: %v", err)
	}
	for off := int64(0); off < size; off += poolPiece {
		testkit.Until(t, "the guest can overwrite its data again", func() bool { return p.write("v", 3, off) == nil })
	}
}

func TestExportIsOfOneInstant(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	const last = 63 << 20
	write := func(value string) func() {
		return func() {
			testkit.Tool(t, "qemu-io", "-f", "raw", n.OK("volume", "attach", "acme.v"), "-c", "write -f -P "+value+" 0 4k", "-c", "write -f -P "+value+" 63M 4k")
		}
	}
	n.OK("tenant", "create", "acme", "--snapshots", "1")
	n.OK("volume", "create", "acme.v", "--size", "64M", "--tenant", "acme")
	write("1")()
	n.OK("snapshot", "create", "acme.v@only")
	n.OK("tenant", "set", "acme", "--physical", "4K")
	testkit.Until(t, "the tenant is over its physical quota", func() bool {
		return strings.Contains(n.Cairn("snapshot", "create", "acme.v@more").Err, "including replicas and snapshots")
	})
	if image, err := exportAround(n, "acme.v", write("2")); err != nil || image[0] != 1 || image[last] != 1 {
		t.Fatalf("the export of an attached volume is torn, or has failed: %v", err)
	}
	if listed := n.OK("snapshot", "ls", "acme.v"); strings.Contains(listed, "export") {
		t.Errorf("its snapshot stays: %s", listed)
	}
	n.OK("volume", "detach", "acme.v", "--force")
	if _, err := exportAround(n, "acme.v", write("3")); err == nil || !strings.Contains(err.Error(), "was written during the export") {
		t.Errorf("the export of a volume that is attached and written meanwhile: %v", err)
	}
}
