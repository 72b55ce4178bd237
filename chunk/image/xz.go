// This file counts the blocks of an xz file before it is decoded. The decoder's memory grows with their
// number, and it has no limit for that. See "The .xz File Format", sections 2 to 4.

package image

import (
	"bufio"
	"encoding/binary"
	"io"
)

// xzWalker skips through an xz file. After an error it reads only zeros, which end every list.
type xzWalker struct {
	r   *bufio.Reader
	at  int64
	err error
}

func (w *xzWalker) ReadByte() (b byte, _ error) {
	if w.err == nil {
		b, w.err = w.r.ReadByte()
		w.at++
	}
	return b, w.err
}

// number reads a big-endian number of n bytes.
func (w *xzWalker) number(n int) (v int) {
	for range n {
		b, _ := w.ReadByte()
		v = v<<8 | int(b)
	}
	return v
}

func (w *xzWalker) skip(n int) {
	if w.err == nil {
		_, w.err = w.r.Discard(n)
		w.at += int64(n)
	}
}

// skipAligned skips the padding to a multiple of 4 bytes, and n more.
func (w *xzWalker) skipAligned(n int) { w.skip(int(-w.at&3) + n) }

// skipChunks skips the LZMA2 data of a block.
func (w *xzWalker) skipChunks() {
	for control := w.number(1); control != 0; control = w.number(1) {
		if control >= 0x80 { // compressed: the unpacked size comes first
			w.skip(2)
		}
		if w.skip(w.number(2) + 1); control >= 0xc0 { // it has a byte of properties
			w.skip(1)
		}
	}
}

// countXZBlocks refuses a file that has too many blocks, or ends within a stream. It leaves other damage to the decoder.
func (o *opener) countXZBlocks(r *bufio.Reader) error {
	w, blocks := &xzWalker{r: r}, 0
	for w.err == nil {
		if _, err := r.Peek(1); err == io.EOF {
			return nil
		}
		if w.number(4) == 0 { // padding between streams
			continue
		}
		w.skip(3)
		check := w.number(1) & 15
		w.skip(4)
		first := blocks
		for words := w.number(1); words != 0; words = w.number(1) {
			if blocks++; blocks > xzBlocksMax {
				return o.errLimit("has more than %d blocks", xzBlocksMax)
			}
			w.skip(4*words + 3)
			w.skipChunks()
			w.skipAligned(min(check, 1) * 4 << (max(check-1, 0) / 3))
		}
		for range 1 + 2*(blocks-first) { // the index: a count, and two sizes for each block
			_, w.err = binary.ReadUvarint(w)
		}
		w.skipAligned(4 + 12) // its checksum, and the footer
	}
	return noEOF(w.err)
}
