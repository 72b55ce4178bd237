// This file reads and verifies the blocks of one chunk.

package rescue

import (
	"sync"

	"github.com/cairnstore/cairn/chunk/cipher"
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// blockState says how far a block of the image has been read.
type blockState uint8

const (
	unwritten blockState = iota // in the levels so far
	zeroed
	filled
	damaged
)

// block is a block of one replica.
type block struct {
	store.Located
	on *source
}

// locate finds the newest state of n blocks among the current replicas, as an attach would.
func (l *level) locate(c *chunk, first ids.Block, n int) ([]block, error) {
	newest, found := make([]block, n), make([]store.Located, n)
	for _, src := range c.current {
		if err := src.index.Locate(l.id(), c.id, l.chain, first, found); err != nil {
			return nil, src.failed(err)
		}
		for i := range found {
			if found[i].Version > newest[i].Version || newest[i].Kind == wire.EntryHole {
				newest[i] = block{found[i], src}
			}
		}
	}
	return newest, nil
}

// read reads the blocks that are unwritten so far into buf, which is aligned, and updates their states.
func (l *level) read(c *chunk, first ids.Block, buf []byte, states []blockState) error {
	blocks, err := l.locate(c, first, len(states))
	if err != nil {
		return err
	}
	for i, state := range states {
		if state != unwritten {
			blocks[i].Kind = wire.EntryHole
		}
	}
	fetch(blocks, buf)
	var ring *cipher.Ring // nil for the header
	if l.ring != nil {
		ring = l.ring.Clone()
	}
	for i := range blocks {
		switch b, data := &blocks[i], buf[i*ids.BlockSize:][:ids.BlockSize]; {
		case b.Kind == wire.EntryHole:
		case b.Kind == wire.EntryZero:
			states[i] = zeroed
		case l.open(ring, &b.Entry, data) || l.reread(ring, &b.Entry, data):
			states[i] = filled
		default:
			states[i] = damaged
		}
	}
	return nil
}

// fetch reads the data blocks, all at once and with one operation for each run. A failed read shows in the checksums.
func fetch(blocks []block, buf []byte) {
	var wg sync.WaitGroup
	for i := 0; i < len(blocks); i++ {
		b, from := &blocks[i], i
		if b.Kind != wire.EntryData {
			continue
		}
		for i+1 < len(blocks) && blocks[i+1].Kind == wire.EntryData && blocks[i+1].on == b.on && blocks[i+1].Offset == blocks[i].Offset+int64(blocks[i].Bytes()) &&
			(blocks[i+1].Size == 0) == (b.Size == 0) {
			i++
		}
		wg.Add(1)
		if to := buf[from*ids.BlockSize : (i+1)*ids.BlockSize]; b.Size == 0 {
			b.on.Submit(&disk.Op{Kind: disk.Read, Direct: true, Off: b.Offset, Bufs: [][]byte{to}, Done: func(error) { wg.Done() }})
		} else {
			fetchCompressed(blocks[from:i+1], to, wg.Done)
		}
	}
	wg.Wait()
}

// fetchCompressed reads and decodes compressed blocks that follow each other on one disk.
func fetchCompressed(run []block, buf []byte, done func()) {
	last := &run[len(run)-1]
	start := run[0].Offset / disk.Align * disk.Align
	read := disk.Aligned(wire.WholeBlocks(int(last.Offset-start) + last.Bytes()))
	last.on.Submit(&disk.Op{Kind: disk.Read, Direct: true, Off: start, Bufs: [][]byte{read}, Done: func(error) {
		for i := range run {
			store.Decompress(buf[i*ids.BlockSize:][:ids.BlockSize], read[run[i].Offset-start:][:run[i].Bytes()])
		}
		done()
	}})
}

// open verifies a block, and decrypts it in place.
func (l *level) open(ring *cipher.Ring, e *wire.Entry, data []byte) bool {
	return e.Kind == wire.EntryData && wire.SealedSum(l.id(), e.Chunk, e.Layer, e.Block, e.Version, data, e.Tag) == e.Sum &&
		(ring == nil || ring.Open(e.Chunk, e.Block, e.Version, &e.Tag, data))
}

// reread tries every store that has the same write, even in an outdated replica.
func (l *level) reread(ring *cipher.Ring, want *wire.Entry, data []byte) bool {
	found := make([]store.Located, 1)
	for _, src := range l.holders {
		if src.index.Locate(l.id(), want.Chunk, l.chain, want.Block, found) != nil || found[0].Version != want.Version {
			continue
		}
		if fetch([]block{{found[0], src}}, data); l.open(ring, &found[0].Entry, data) {
			return true
		}
	}
	return false
}
