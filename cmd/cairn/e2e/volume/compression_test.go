package volume_test

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/status"
)

// Of each 4 KiB block, so many bytes are random.
const compressible, incompressible = 800, 4096

// pieceOf returns the data of one MiB of a volume.
func pieceOf(name string, mib int64, random int) []byte {
	piece, rng := bytes.Repeat([]byte{7}, poolPiece), rand.NewChaCha8([32]byte{name[0], byte(mib), byte(random >> 8)})
	for off := 0; off < poolPiece; off += 4096 {
		_, _ = rng.Read(piece[off : off+random]) // never fails
	}
	return piece
}

// writePieces writes a range of MiB, and returns the first that it could not write.
func (p *fullPool) writePieces(name string, from, to int64, random int) (int64, error) {
	for mib := from; mib < to; mib++ {
		if _, err := p.devs[name].WriteAt(pieceOf(name, mib, random), mib<<20); err != nil {
			return mib, err
		}
	}
	return to, nil
}

func (p *fullPool) mustWritePieces(name string, from, to int64, random int) {
	p.T.Helper()
	if mib, err := p.writePieces(name, from, to, random); err != nil {
		p.T.Fatalf("at %d MiB of volume %s: %v\n%s", mib, name, err, p.OK("df"))
	}
}

func (p *fullPool) checkPieces(name string, from, to int64, random int) {
	p.T.Helper()
	got := make([]byte, poolPiece)
	for mib := from; mib < to; mib++ {
		if _, err := p.devs[name].ReadAt(got, mib<<20); err != nil || !bytes.Equal(got, pieceOf(name, mib, random)) {
			p.T.Fatalf("MiB %d of volume %s is not what was written: %v", mib, name, err)
		}
	}
}

// A new cluster holds more than its capacity. When that data stops compressing, only its own overwrites fail.
func TestCompressionOvercommitsStores(t *testing.T) {
	t.Parallel()
	p := &fullPool{Cluster: testkit.Up(t, testkit.Dir(t), "--meta-nodes", "1", "--store-size", "512M"), devs: map[string]*nbdclient.Client{}}
	df := func() clusterops.Pool { return testkit.Decode[clusterops.Pool](t, p.OK("df", "-o", "json")) }
	p.OK("volume", "create", "thick", "--size", "128M", "--thick")
	p.OK("volume", "create", "plain", "--size", "16M", "--compression", "off")
	p.OK("volume", "create", "a", "b", "--size", "256M")
	if out := p.OK("volume", "show", "plain"); !strings.Contains(out, "compression") {
		t.Errorf("the opt-out does not show:\n%s", out)
	}
	p.attach("thick", "plain", "a", "b")
	p.mustWritePieces("thick", 0, 32, compressible)
	p.mustWritePieces("plain", 0, 16, compressible)
	p.mustWritePieces("a", 0, 128, compressible)
	testkit.Until(t, "the leader knows that a chunk's worth is saved", func() bool {
		return testkit.Decode[clusterops.Room](t, p.OK("df", "--quick", "-o", "json")).Compression.Saved > 3*poolChunk
	})
	p.mustWritePieces("a", 128, 256, compressible)
	p.mustWritePieces("b", 0, 224, compressible)
	p.checkPieces("a", 0, 256, compressible)
	if got := df(); got.Live < got.Capacity/4*5 || got.Compression.Ratio < 1.8 || got.Compression.Missing == 0 || !got.Compresses {
		t.Errorf("df shows %+v", got)
	}

	p.mustWritePieces("a", 0, 16, incompressible)
	p.AwaitStatus(1, "overwrites of compressed blocks")
	end, err := p.writePieces("a", 16, 256, incompressible)
	if !errors.Is(err, status.NoSpace) {
		t.Fatalf("overwrites end at %d MiB with %v", end, err)
	}
	p.mustWritePieces("plain", 0, 16, incompressible)
	p.mustWritePieces("thick", 0, 128, incompressible)
	p.checkPieces("thick", 0, 128, incompressible)
	p.checkPieces("a", 0, end, incompressible)
	p.checkPieces("a", end+1, 256, compressible)
	p.checkPieces("b", 0, 224, compressible)
	p.Must(p.devs["b"].Trim(0, poolVolume))
	testkit.Until(t, "the overwrite succeeds after a trim", func() bool {
		_, err := p.writePieces("a", end, end+1, incompressible)
		return err == nil
	})
}

func TestOptOutOfCompressionIsInherited(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1", "--store-size", "1G")
	n.OK("volume", "create", "v", "--size", "1M", "--replicas", "1")
	if r := n.Cairn("volume", "set", "v", "--compression", "zstd"); r.Status == testkit.ExitOK || !strings.Contains(r.Err, "use on or off") {
		t.Errorf("an unknown value: %+v", r)
	}
	n.OK("volume", "set", "v", "--compression", "off")
	n.OK("snapshot", "create", "v@s")
	n.OK("volume", "clone", "v@s", "clone")
	n.OK("repo", "add", "nas", n.Beside("nas"), "--hosts", "all", "--no-encrypt")
	n.OK("backup", "create", "v", "nas")
	n.OK("backup", "restore", "nas", "v", "restored")
	n.OK("volume", "set", "v", "--compression", "on")
	for name, want := range map[string]string{"v": "", "clone": "off", "restored": "off"} {
		if got := testkit.Decode[health.Volume](t, n.OK("volume", "show", name, "-o", "json")).Compression; got != want {
			t.Errorf("volume %s has the compression %q", name, got)
		}
	}
}
