package readonly

import (
	"io"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/proto/status"
)

const cachedBlocks = 64

// cache reads whole blocks, so that small sequential reads share a round trip.
type cache struct {
	from io.ReaderAt
	size int64

	mu     sync.Mutex
	blocks []*block // the most recently used last
}

type block struct {
	off  int64
	load func() ([]byte, error) // reads only once
}

// read reads a range within one block.
func (c *cache) read(p []byte, off int64) error {
	b := c.blockAt(off - off%BlockBytes)
	data, err := b.load()
	switch {
	case err == nil:
		copy(p, data[off-b.off:])
	case status.Of(err) == status.Corrupt: // perhaps only elsewhere in the block
		_, err = c.from.ReadAt(p, off)
	default:
		c.mu.Lock()
		defer c.mu.Unlock()
		c.blocks = slices.DeleteFunc(c.blocks, func(o *block) bool { return o == b })
	}
	return err
}

func (c *cache) blockAt(off int64) (b *block) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if i := slices.IndexFunc(c.blocks, func(b *block) bool { return b.off == off }); i >= 0 {
		b = c.blocks[i]
		c.blocks = slices.Delete(c.blocks, i, i+1)
	} else {
		b = &block{off, sync.OnceValues(func() ([]byte, error) {
			data := make([]byte, min(BlockBytes, c.size-off))
			_, err := c.from.ReadAt(data, off)
			return data, err
		})}
	}
	if len(c.blocks) == cachedBlocks {
		c.blocks = slices.Delete(c.blocks, 0, 1)
	}
	c.blocks = append(c.blocks, b)
	return b
}
