package volume_test

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/status"
)

// Sizes of each volume, each chunk and each write.
const poolVolume, poolChunk, poolPiece = 256 << 20, 64 << 20, 1 << 20

// fullPool is a cluster whose volumes are written sequentially until the stores are full.
type fullPool struct {
	*testkit.Cluster
	devs    map[string]*nbdclient.Client
	written map[string]int64 // bytes written to each volume
}

func (p *fullPool) attach(names ...string) {
	p.T.Helper()
	for _, name := range names {
		dev, err := nbdclient.Dial(context.Background(), p.OK("volume", "attach", name, "--host", "host-1"), nil)
		if err != nil {
			p.T.Fatal(err)
		}
		p.devs[name] = dev
	}
}

func (p *fullPool) write(name string, val byte, off int64) error {
	_, err := p.devs[name].WriteAt(bytes.Repeat([]byte{val}, poolPiece), off)
	return err
}

// fill continues writing a volume where the previous call stopped.
func (p *fullPool) fill(name string) (err error) {
	for ; p.written[name] < poolVolume && err == nil; p.written[name] += poolPiece {
		if err = p.write(name, 1, p.written[name]); err != nil {
			return err
		}
	}
	return err
}

// overwrite overwrites all written data with val, verifies it and flushes.
func (p *fullPool) overwrite(val byte) {
	p.T.Helper()
	got := make([]byte, poolPiece)
	for name, end := range p.written {
		for off := int64(0); off < end; off += poolPiece {
			if err := p.write(name, val, off); err != nil {
				p.T.Fatalf("what is there at %d of %s cannot be written over: %v", off, name, err)
			}
		}
		for off := int64(0); off < end; off += poolPiece {
			if _, err := p.devs[name].ReadAt(got, off); err != nil || !bytes.Equal(got, bytes.Repeat([]byte{val}, poolPiece)) {
				p.T.Fatalf("%d of %s is not what was written: %v", off, name, err)
			}
		}
		if err := p.devs[name].Flush(); err != nil {
			p.T.Fatal(err)
		}
	}
}

// Full stores refuse new data but still accept overwrites and flushes, also after a refused write
// and after a restart, and a detach does not block. Status warns before the stores are full. Writes
// resume once space is freed.
func TestLongFullPoolAcceptsOverwrites(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	p := &fullPool{Cluster: testkit.Up(t, testkit.Dir(t), "--store-size", "512M"), devs: map[string]*nbdclient.Client{}, written: map[string]int64{}}
	p.OK("store", "compression", "--set", "off")
	writable := func() int64 {
		return int64(testkit.Decode[clusterops.Pool](t, p.OK("df", "-o", "json")).ByReplicas[2].Writable)
	}
	promised := writable()
	if r := p.Cairn("volume", "create", "large", "--size", "340M"); r.Status != testkit.ExitOK || !strings.Contains(r.Err, "holds only") {
		t.Errorf("a volume larger than %d bytes: %+v", promised, r)
	}
	for _, name := range []string{"v", "w"} {
		p.OK("volume", "create", name, "--size", "256M")
		p.attach(name)
		for off := int64(0); off < poolVolume; off += poolChunk { // allocates every chunk
			if _, err := p.devs[name].WriteAt([]byte{9}, off); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := p.fill("v"); err != nil {
		t.Fatalf("the pool is full too soon: %v", err)
	}
	testkit.Until(t, "status says in time that room gets short", func() bool {
		says := p.Cairn("status").Out
		return strings.Contains(says, "left for new data")
	})
	if err := p.fill("w"); !errors.Is(err, status.NoSpace) {
		t.Fatalf("the pool is full, and a write ends with %v", err)
	}
	if wrote, left := p.written["v"]+p.written["w"], writable(); wrote < promised-poolPiece || wrote > promised+4*poolPiece || left > 0 {
		t.Errorf("df showed %d bytes as writable; after %d the pool is full, and it shows %d", promised, wrote, left)
	}
	p.overwrite(2)
	if err := p.fill("w"); !errors.Is(err, status.NoSpace) {
		t.Fatalf("the pool is still full, and a write ends with %v", err)
	}
	p.AwaitStatus(2, "100 % full: 0 B left for new data")
	p.AwaitFinding("store-filling", "remove data").Run("df")
	p.AwaitFinding("pool-filling", "purge deleted volumes")
	p.AwaitFinding("no-space-errors", "when there is space")
	p.OK("volume", "detach", "w", "--force")
	p.attach("w")
	p.overwrite(3)
	p.Interrupt()
	p.Cluster = testkit.Up(t, p.Dir)
	p.attach("v", "w")
	p.overwrite(4)
	p.OK("volume", "detach", "v", "--force")
	p.OK("volume", "rm", "v", "--now")
	delete(p.written, "v")
	testkit.Until(t, "the guest goes on when there is room", func() bool { return p.fill("w") == nil })
	p.overwrite(5)
	testkit.Tool(t, "qemu-io", "-f", "raw", "-d", "unmap", p.OK("volume", "attach", "w", "--host", "host-1"), "-c", "discard 0 128M", "-c", "flush")
	p.AwaitExpiry(time.Hour)
}
