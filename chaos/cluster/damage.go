// This file damages what stores and metadata nodes have written (docs/dev/formats.md).

package cluster

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/sick"
)

// The layout of a store.
const (
	batchMagic      = "CBAT"     // begins every block of the log that is not data
	indexMagic      = "CAIRNIDX" // begins a segment of the index
	smallestSegment = 1 << 20
)

// junk returns what overwrites a structure, because one flipped bit would miss most of it.
func junk() []byte { return bytes.Repeat([]byte{0xa5}, 64<<10) }

// CorruptBlocks flips one bit in each 4 KiB block of data in a host's stores that chosen accepts, and
// returns their number. A running host is frozen meanwhile.
func (c *Cluster) CorruptBlocks(ctx context.Context, host string, chosen func(block []byte) bool) (int, error) {
	return c.corruptStores(ctx, host, func() func([]byte) bool {
		inLog := false
		return func(block []byte) bool {
			isBatch := bytes.HasPrefix(block, []byte(batchMagic))
			inLog = isBatch || inLog && !bytes.HasPrefix(block, []byte(indexMagic))
			return inLog && !isBatch && bytes.Count(block, []byte{0}) < len(block) && chosen(block)
		}
	})
}

// DamageIndexes overwrites the start of each index segment of a host's stores, except for its header, and
// returns the number of blocks. A running host is frozen meanwhile.
func (c *Cluster) DamageIndexes(ctx context.Context, host string) (int, error) {
	junk := junk()
	return c.corruptStores(ctx, host, func() func([]byte) bool {
		left := 0
		return func(block []byte) bool {
			switch left--; {
			case bytes.HasPrefix(block, []byte(indexMagic)):
				left = smallestSegment / len(block)
			case bytes.HasPrefix(block, []byte(batchMagic)): // a hole was skipped, and this is the log
				left = 0
			case left > 0:
				copy(block, junk)
				return true
			}
			return false
		}
	})
}

// corruptStores shows the blocks of each store, in order, to a new chooser.
func (c *Cluster) corruptStores(ctx context.Context, host string, newChooser func() func([]byte) bool) (total int, err error) {
	n, err := c.configOf(host)
	if err != nil {
		return 0, err
	}
	err = c.frozen(ctx, host, func() error { // or it might reuse a segment between the read and the write of a block
		for _, path := range n.storePaths() {
			file, err := c.storeFile(host, path)
			if errors.Is(err, os.ErrNotExist) { // the disk is lost
				continue
			} else if err != nil {
				return err
			}
			blocks, err := sick.Corrupt(file, newChooser())
			if total += blocks; err != nil {
				return err
			}
		}
		return nil
	})
	return total, err
}

// frozen calls do while no thread of a node runs.
func (c *Cluster) frozen(ctx context.Context, name string, do func() error) error {
	pid, err := c.runningPid(name)
	if err != nil {
		return err
	}
	if pid != 0 && machines.ThreadsRun(pid) { // another fault may have paused it
		defer machines.Thaw(pid)
		if err := machines.Freeze(ctx, pid); err != nil {
			return err
		}
	}
	return do()
}

// DamageLog overwrites the Raft log of a stopped metadata node.
func (c *Cluster) DamageLog(meta string) error {
	n, err := c.configOf(meta)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(n.Dir, "raft.db"), junk(), 0o600)
}
