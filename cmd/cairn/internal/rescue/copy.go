// This file reads an image from start to end, and reports how certain it is.

package rescue

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
)

const (
	pieceBytes = 1 << 20
	readAhead  = 12      // pieces; a disk's queue takes all their blocks
	maxRanges  = 100_000 // in each list of a Report; the last one covers all further ones
)

// Report says how certain an image is.
type Report struct {
	Size      uint64    `json:"sizeBytes"`
	Data      uint64    `json:"dataBytes"`
	Recorded  time.Time `json:"recorded,omitzero"` // of the volume's newest record
	Certain   bool      `json:"certain"`           // the three lists are empty
	Doubts    []string  `json:"doubts"`
	Damaged   []Range   `json:"damaged"`   // no replica is intact, and the image has zeros
	Uncertain []Range   `json:"uncertain"` // no replica is known to be up to date, and the image has the newest data found
}

// Range is a part of an image, in bytes.
type Range struct {
	Offset uint64 `json:"offset"`
	Length uint64 `json:"length"`
}

func appendRange(list []Range, r Range) []Range {
	if n := len(list); n == maxRanges || n > 0 && list[n-1].Offset+list[n-1].Length == r.Offset {
		list[n-1].Length = r.Offset + r.Length - list[n-1].Offset
		return list
	}
	return append(list, r)
}

// piece is a part of one chunk that is being read.
type piece struct {
	Range
	buf    []byte
	states []blockState
	unsure bool
	err    error
	busy   sync.WaitGroup
}

// Copy passes the image's data to write, in ascending order. The rest of the image is zeros.
func (im *Image) Copy(ctx context.Context, write func(offset uint64, data []byte) error) (*Report, error) {
	rep := &Report{Size: im.Size, Recorded: im.levels[0].Time, Damaged: []Range{}, Uncertain: []Range{}}
	var queue []*piece
	var err error
	finishOldest := func() (buf []byte) {
		p := queue[0]
		queue = queue[1:]
		p.busy.Wait()
		if err = cmp.Or(err, ctx.Err(), p.err); err == nil {
			err = rep.add(p, write)
		}
		return p.buf
	}
	for r := range im.pieces() {
		p := &piece{Range: r, states: make([]blockState, r.Length/ids.BlockSize)}
		if len(queue) < readAhead {
			p.buf = disk.Aligned(pieceBytes)
		} else if p.buf = finishOldest(); err != nil {
			break
		}
		queue = append(queue, p)
		p.busy.Go(func() { p.err = im.read(p) })
	}
	for len(queue) > 0 {
		finishOldest()
	}
	if err != nil {
		return nil, err
	}
	rep.Doubts = im.doubts()
	rep.Certain = len(rep.Doubts)+len(rep.Damaged)+len(rep.Uncertain) == 0
	return rep, nil
}

// pieces divides the chunks that any level has.
func (im *Image) pieces() iter.Seq[Range] {
	var indexes []uint32
	for _, l := range im.levels {
		indexes = slices.AppendSeq(indexes, maps.Keys(l.chunks))
	}
	slices.Sort(indexes)
	indexes = slices.Compact(indexes)
	size := im.levels[0].Volume.ChunkBytes
	return func(yield func(Range) bool) {
		for _, i := range indexes {
			for at, end := uint64(i)*size, min((uint64(i)+1)*size, im.Size); at < end; at += pieceBytes {
				if !yield(Range{at, min(pieceBytes, end-at)}) {
					return
				}
			}
		}
	}
}

func (im *Image) read(p *piece) error {
	for _, l := range im.levels {
		c := l.chunks[uint32(p.Offset/l.Volume.ChunkBytes)]
		if c == nil || p.Offset >= l.end || !slices.Contains(p.states, unwritten) {
			continue
		}
		p.unsure = p.unsure || c.unsure
		first, n := p.Offset%l.Volume.ChunkBytes/ids.BlockSize, min(p.Length, l.end-p.Offset)/ids.BlockSize
		if err := l.read(c, ids.Block(first), p.buf, p.states[:n]); err != nil {
			return err
		}
	}
	return nil
}

// add writes the data of a piece, and notes what is wrong with it.
func (rep *Report) add(p *piece, write func(uint64, []byte) error) error {
	if p.unsure {
		rep.Uncertain = appendRange(rep.Uncertain, p.Range)
	}
	for i, j := 0, 0; i < len(p.states); i = j {
		for j < len(p.states) && p.states[j] == p.states[i] {
			j++
		}
		switch r := (Range{p.Offset + uint64(i)*ids.BlockSize, uint64(j-i) * ids.BlockSize}); p.states[i] {
		case damaged:
			rep.Damaged = appendRange(rep.Damaged, r)
		case filled:
			if err := write(r.Offset, p.buf[i*ids.BlockSize:j*ids.BlockSize]); err != nil {
				return err
			}
			rep.Data += r.Length
		}
	}
	return nil
}
