// This file tests bit flips in store files, and the fencing of a paused gateway.

package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/proto/status"
)

// flipBits flips one bit in each of n allocated blocks of a file, optionally only in guest data and the index.
// A store that loses another block cannot know what it lost, and is compared with its peers in full.
func flipBits(t *testing.T, name string, rng *rand.Rand, n int, guestsOnly bool) {
	t.Helper()
	f, err := os.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	blocks := dataBlocks(t, f)
	if len(blocks) < n {
		t.Fatalf("%s holds %d blocks only", name, len(blocks))
	}
	for flipped := 0; flipped < n; {
		at := blocks[rng.IntN(len(blocks))]
		var block [check.BlockBytes]byte
		if _, err := f.ReadAt(block[:], at); err != nil {
			t.Fatal(err)
		}
		if guestsOnly && string(block[:len(batchMagic)]) == batchMagic {
			continue
		}
		bit := rng.IntN(8 * len(block))
		// Write a single byte, because the store may be writing next to it.
		if _, err := f.WriteAt([]byte{block[bit/8] ^ 1<<(bit%8)}, at+int64(bit/8)); err != nil {
			t.Fatal(err)
		}
		flipped++
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
}

// The layout of a thin store (docs/dev/formats.md).
const (
	identityBytes = 64 << 10
	segmentBytes  = 16 << 20
	headBytes     = 16 << 10 // at most, in a store with one volume
)

// dataBlocks lists the offsets of a file's allocated blocks. It skips the identity and the heads of
// segments, because a store that has lost the former or all of the latter refuses to open.
func dataBlocks(t *testing.T, f *os.File) (out []int64) {
	t.Helper()
	for end := int64(identityBytes); ; {
		at, err := unix.Seek(int(f.Fd()), end, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return out
		}
		if err != nil {
			t.Fatal(err)
		}
		if end, err = unix.Seek(int(f.Fd()), at, unix.SEEK_HOLE); err != nil {
			t.Fatal(err)
		}
		for ; at < end; at += check.BlockBytes {
			if (at-identityBytes)%segmentBytes >= headBytes {
				out = append(out, at)
			}
		}
	}
}

// holdsMuch reports whether a store holds volume data rather than just its headers.
func holdsMuch(t *testing.T, name string) bool {
	t.Helper()
	f, err := os.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	blocks := dataBlocks(t, f)
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	return len(blocks) > areaBlocks/2
}

// waitForPeers waits until the replicas on other hosts than the gateway are in sync. After a restart,
// the gateway excludes those whose hosts start late.
func waitForPeers(t *testing.T, c *Cluster) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testMaxWait)
	defer cancel()
	err := c.Await(ctx, "the replicas on the other hosts are in sync", func(ctx context.Context) (bool, string, error) {
		v, err := c.ShowVolume(ctx, volumeName)
		behind := slices.ContainsFunc(v.Members, func(m Member) bool { return m.Host != gateway && (!m.InSync || m.State != "in-sync") })
		return !behind, fmt.Sprintf("%+v", v), err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// A store is corrupted while running and while stopped. With intact replicas elsewhere, the client
// gets correct data and no errors (P6).
func TestFlippedBitsAreNeverServed(t *testing.T) {
	c := startCluster(t)
	l := newLoad(t, startVolume(t, c), 31, 4000)
	rng := rand.New(rand.NewPCG(31, 31))
	store := filepath.Join(c.Dir(), gateway, "store-1")
	for round := range 4 {
		if err := l.Run(t.Context()); err != nil {
			t.Fatal(err)
		}
		if round%2 == 0 {
			flipBits(t, store, rng, 200, false)
		} else {
			if err := c.Down(); err != nil {
				t.Fatal(err)
			}
			flipBits(t, store, rng, 200, false)
			if err := c.Up(t.Context()); err != nil {
				t.Fatal(err)
			}
			l.SetDial(check.NBD(attach(t, c, gateway), nil))
			waitForPeers(t, c)
		}
		readAll(t, l)
	}
	waitInSync(t, c)
	readEverywhere(t, c, l)
	linearizable(t, l)
}

// A read that hits a corrupt replica repairs it: afterwards that replica alone serves every block.
func TestCorruptReplicaIsRepaired(t *testing.T) {
	c := startCluster(t)
	l := newLoad(t, startVolume(t, c), 33, 4000)
	if err := l.Run(t.Context()); err != nil {
		t.Fatal(err)
	}
	restart := func(between func()) {
		t.Helper()
		if err := c.Down(); err != nil {
			t.Fatal(err)
		}
		between()
		if err := c.Up(t.Context()); err != nil {
			t.Fatal(err)
		}
		l.SetDial(check.NBD(attach(t, c, gateway), nil))
		waitForPeers(t, c)
		readAll(t, l)
	}
	restart(func() {
		flipBits(t, filepath.Join(c.Dir(), gateway, "store-1"), rand.New(rand.NewPCG(33, 33)), 200, true)
	})
	waitInSync(t, c)
	restart(func() {}) // clears the caches
	for _, name := range []string{"host-2", "host-3"} {
		if err := c.Hold(name); err != nil {
			t.Fatal(err)
		}
		if err := c.Kill(name); err != nil {
			t.Fatal(err)
		}
	}
	readAll(t, l)
	linearizable(t, l)
}

// Without another replica, a corrupt block is an I/O error. It never returns wrong data, nor older
// content that the store may still hold.
func TestCorruptOnlyReplicaReturnsError(t *testing.T) {
	c := startCluster(t)
	if err := c.CreateVolume(t.Context(), volumeName, volumeBytes, 1); err != nil {
		t.Fatal(err)
	}
	dial := check.NBD(attach(t, c, gateway), nil)
	l := check.NewLoad(check.Config{Dial: dial, Seed: 34, Base: areaBase, Blocks: areaBlocks, Ops: 4000, Log: t.Logf,
		Tolerate: func(err error) bool { return errors.Is(err, status.IO) }})
	if err := l.Run(t.Context()); err != nil {
		t.Fatal(err)
	}
	whole := len(readAll(t, l))
	if err := c.Down(); err != nil {
		t.Fatal(err)
	}
	for _, host := range c.Names("host") { // wherever the only replica was placed
		store := filepath.Join(c.Dir(), host, "store-1")
		if holdsMuch(t, store) {
			flipBits(t, store, rand.New(rand.NewPCG(34, 34)), 40, true)
		}
	}
	if err := c.Up(t.Context()); err != nil {
		t.Fatal(err)
	}
	l.SetDial(check.NBD(attach(t, c, gateway), nil))
	if left := len(readAll(t, l)); left == whole || left == 0 {
		t.Errorf("%d of %d registers were read after 40 bits were flipped", left, whole)
	}
	if err := l.Run(t.Context()); err != nil { // overwriting repairs corrupt blocks
		t.Fatal(err)
	}
	linearizable(t, l)
}

// A gateway that is paused while another takes over its volume serves no request after it resumes
// (P4).
func TestTakeoverFencesTheOldGateway(t *testing.T) {
	c := startCluster(t)
	dialOld := check.NBD(startVolume(t, c), nil)
	l := check.NewLoad(check.Config{Dial: dialOld, Seed: 32, Base: areaBase, Blocks: areaBlocks, Ops: 1000, Log: t.Logf})
	if err := l.Run(t.Context()); err != nil {
		t.Fatal(err)
	}
	old, err := dialOld(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	paused := make(chan error, 1)
	// Longer than the old lease (8 s), or the takeover would wait for the gateway to return.
	// Shorter than the NBD server's freeze detection (10 s), after which it would not even read the
	// requests.
	go func() { paused <- c.Pause(gateway, 9500*time.Millisecond) }()
	ctx, cancel := context.WithTimeout(t.Context(), commandMaxWait)
	defer cancel()
	uri, err := c.Cairn(ctx, "volume", "attach", volumeName, "--host", "host-2", "--takeover")
	if err != nil {
		t.Fatal(err)
	}
	l.SetDial(check.NBD(uri[:len(uri)-1], nil))
	if err := l.Run(t.Context()); err != nil {
		t.Fatal(err)
	}
	// These are invoked after the new epoch serves, and complete when the old gateway resumes, if
	// at all.
	answered := make(chan error, 2*areaBlocks)
	for b := range int64(areaBlocks) {
		go func() {
			p := make([]byte, check.BlockBytes)
			_, err := old.ReadAt(p, areaBase+b*check.BlockBytes)
			answered <- err
		}()
		if b%64 == 0 {
			go func() {
				_, err := old.WriteAt(make([]byte, check.BlockBytes), areaBase+b*check.BlockBytes)
				answered <- err
			}()
		}
	}
	if err := <-paused; err != nil {
		t.Fatal(err)
	}
	for range areaBlocks + areaBlocks/64 {
		if err := <-answered; err == nil {
			t.Fatal("a gateway that was fenced off answered OK")
		}
	}
	if err := old.Close(); err != nil && !errors.Is(err, check.ErrDisconnected) {
		t.Error(err)
	}
	if err := l.Run(t.Context()); err != nil {
		t.Fatal(err)
	}
	waitInSync(t, c)
	readEverywhere(t, c, l)
	linearizable(t, l)
}
