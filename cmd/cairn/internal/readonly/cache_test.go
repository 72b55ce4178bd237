package readonly

import (
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

// numbered is an image whose blocks begin with their number.
type numbered struct {
	reads int
	err   error
}

func (n *numbered) ReadAt(p []byte, off int64) (int, error) {
	n.reads++
	p[0] = byte(off / BlockBytes)
	return len(p), n.err
}

func TestCacheKeepsRecentBlocksAndNoFailures(t *testing.T) {
	from := &numbered{err: status.New(status.Unavailable, "outage")}
	c, p := cache{from: from, size: 1 << 30}, make([]byte, 1)
	if err := c.read(p, 0); status.Of(err) != status.Unavailable {
		t.Fatal(err)
	}
	*from = numbered{}
	for i := range int64(2 * cachedBlocks) {
		for _, block := range []int64{0, i} {
			if err := c.read(p, block*BlockBytes); err != nil || p[0] != byte(block) {
				t.Fatalf("block %d: %v, %v", block, p, err)
			}
		}
	}
	if from.reads != 2*cachedBlocks || len(c.blocks) != cachedBlocks {
		t.Errorf("%d reads, %d cached blocks", from.reads, len(c.blocks))
	}
}
