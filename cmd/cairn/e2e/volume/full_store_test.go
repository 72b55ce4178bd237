package volume_test

import (
	"bytes"
	"errors"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/status"
)

// touchedPool has stores that each hold little more than one volume, and two volumes whose chunks all exist.
func touchedPool(t *testing.T, args ...string) *fullPool {
	p := &fullPool{Cluster: testkit.Up(t, testkit.Dir(t), append(args, "--store-size", "512M")...), devs: map[string]*nbdclient.Client{}, written: map[string]int64{}}
	p.OK("store", "compression", "--set", "off")
	for _, name := range []string{"v", "w"} {
		p.OK("volume", "create", name, "--size", "256M")
		p.attach(name)
		for off := int64(0); off < poolVolume; off += poolChunk {
			if _, err := p.devs[name].WriteAt([]byte{9}, off); err != nil {
				t.Fatal(err)
			}
		}
	}
	return p
}

func (p *fullPool) mustFill(name string) {
	p.T.Helper()
	if err := p.fill(name); err != nil {
		p.T.Fatalf("after %d MiB of volume %s: %v\n%s", p.written[name]>>20, name, err, p.OK("store", "ls"))
	}
}

// verify checks that a volume has what fill writes.
func (p *fullPool) verify(name string) {
	p.T.Helper()
	got := make([]byte, poolPiece)
	for off := int64(0); off < poolVolume; off += poolPiece {
		if _, err := p.devs[name].ReadAt(got, off); err != nil || bytes.Count(got, []byte{1}) != poolPiece {
			p.T.Fatalf("%d of %s is not what was written: %v", off, name, err)
		}
	}
}

// addDisks gives each of the three hosts a large store.
func (p *fullPool) addDisks() {
	p.T.Helper()
	for _, host := range []string{"host-1", "host-2", "host-3"} {
		p.OK("store", "add", filepath.Join(p.Dir, host+".added"), "--size", "2G", "--thin", "--host", host)
	}
	testkit.Until(p.T, "the new stores have reported their space", func() bool {
		n := 0
		for _, s := range testkit.Decode[[]health.Store](p.T, p.OK("store", "ls", "-o", "json")) {
			if s.Room != nil && s.State == "ok" {
				n++
			}
		}
		return n == 6
	})
}

func TestLongTouchedChunksCanBeFilled(t *testing.T) {
	testenv.Long(t)
	p := touchedPool(t, "--hosts", "6", "--stores", "2")
	p.OK("volume", "resize", "v", "--size", "640M")
	for _, step := range []int64{poolChunk, poolPiece} {
		for off := int64(0); off < 640<<20; off += step {
			if err := p.write("v", 1, off); err != nil {
				t.Fatalf("after %d MiB: %v\n%s", off>>20, err, p.OK("store", "ls"))
			}
		}
	}
	p.verify("v")
}

// Rebalancing is off, so at first only the writes move their chunks.
func TestLongAddedDisksEndENOSPC(t *testing.T) {
	testenv.Long(t)
	p := touchedPool(t)
	p.OK("place", "policy", "--rebalance", "off")
	p.mustFill("v")
	if err := p.fill("w"); !errors.Is(err, status.NoSpace) {
		t.Fatalf("the pool is full, and a write ends with %v", err)
	}
	p.addDisks()
	testkit.Until(t, "the last refusal has expired", func() bool { return p.write("w", 1, p.written["w"]) == nil })
	p.mustFill("w")
	p.AwaitFinding("store-filling", "rebalancing is off").Run("place policy")
	p.AwaitRecovery("no-space-errors")
	p.verify("v")
	p.verify("w")
}

func TestLongDetachedSnapshotLeavesFullStores(t *testing.T) {
	testenv.Long(t)
	p := touchedPool(t)
	p.mustFill("v")
	p.OK("volume", "snapshot", "create", "v", "--name", "base")
	p.OK("volume", "detach", "v", "--force")
	p.OK("volume", "clone", "v@base", "clone")
	p.attach("clone")
	p.verify("clone")
	p.AwaitFinding("store-filling", "add a store")
	p.addDisks()
	p.AwaitRecovery()
	p.verify("clone")
}
