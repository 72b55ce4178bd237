package blockcache

import (
	"bytes"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
)

const testBlocks = 256

func newCache(t *testing.T, blocks uint64) *Cache {
	c, err := New(blocks * ids.BlockSize)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// read reads a block as a store does, and reports whether the cache had it.
func read(t *testing.T, c *Cache, k Key) bool {
	want := bytes.Repeat([]byte{byte(k.Volume), byte(k.Version), byte(k.Block), byte(k.Block >> 8)}, ids.BlockSize/4)
	got := make([]byte, ids.BlockSize)
	if !c.Get(k, got) {
		c.Offer(k, want)
		return false
	}
	if !bytes.Equal(got, want) {
		t.Errorf("%+v has the data %v", k, got[:4])
	}
	return true
}

// scan returns the number of hits.
func scan(t *testing.T, c *Cache, volume ids.VolumeID, blocks int) (hits int) {
	for b := range blocks {
		if read(t, c, Key{Volume: volume, Block: ids.Block(b)}) {
			hits++
		}
	}
	return hits
}

func TestHotBlocksStayDuringAScan(t *testing.T) {
	c := newCache(t, testBlocks)
	for pass, want := range []int{0, 0, testBlocks} {
		if hits := scan(t, c, 1, testBlocks); hits != want {
			t.Fatalf("pass %d has %d hits, want %d", pass, hits, want)
		}
	}
	scan(t, c, 2, 20*testBlocks)
	if hits := scan(t, c, 1, testBlocks); hits != testBlocks {
		t.Fatalf("%d blocks are left after the scan", hits)
	}
	const size = testBlocks * ids.BlockSize
	if capacity, hits, offers := c.Usage(); capacity != size || hits != 2*size || offers != 22*size {
		t.Errorf("capacity %d, hits %d, offers %d", capacity, hits, offers)
	}
}

func TestNewHotBlocksReplaceOldOnes(t *testing.T) {
	c := newCache(t, testBlocks)
	for volume := range ids.VolumeID(3) {
		scan(t, c, volume, testBlocks)
		scan(t, c, volume, testBlocks)
		if hits := scan(t, c, volume, testBlocks); hits != testBlocks {
			t.Fatalf("volume %d has %d hits", volume, hits)
		}
	}
	if hits := scan(t, c, 0, testBlocks); hits > 0 {
		t.Fatalf("%d blocks beyond the cache's size", hits)
	}
}

func TestConcurrentReadersGetTheirOwnVersions(t *testing.T) {
	for _, blocks := range []uint64{0, 16} {
		c := newCache(t, blocks)
		var wg sync.WaitGroup
		for range 4 {
			wg.Go(func() {
				for range 2000 {
					read(t, c, Key{Volume: rand.N[ids.VolumeID](2), Version: rand.N[ids.Version](3), Block: rand.N[ids.Block](5)})
				}
			})
		}
		wg.Wait()
	}
}
