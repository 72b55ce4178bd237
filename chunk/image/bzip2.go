// This file refuses a bzip2 bomb before it is unpacked. bzip2 is the only format of which one level can
// exceed expansionRatio: 32 bytes yield 44 MiB of zeros.

package image

import (
	"bufio"
	"bytes"
	"compress/bzip2"
	"io"
	"slices"
)

const (
	bzip2Magic     = 0x314159265359    // the 48 bits that start a block, at any bit of the file
	bzip2OutputMax = 900_000 / 5 * 259 // bytes of a block: 5 of its symbols stand for a run of 259
	bzip2InputMax  = 2 << 20           // bytes of a block, more than any compressor writes
	bzip2Samples   = 12                // at most, and at least half as many; each takes up to 0.3 s
)

// bitRange is a part of a file, in bits.
type bitRange struct{ from, to int64 }

// forecastBzip2 counts the blocks of f, which in reads from its start. If they could exceed the limit, it
// unpacks some, because their size says little: a block of zeros from pbzip2 yields only 900 kB.
func (o *opener) forecastBzip2(f io.ReaderAt, in *bufio.Reader) error {
	count, samples, err := bzip2Blocks(in)
	left := o.expansion.Load()
	if err != nil || count <= left/bzip2OutputMax {
		return err
	}
	var sum, largest int64
	for _, block := range samples {
		n, err := bzip2Output(f, block)
		if err != nil {
			return err
		}
		sum, largest = sum+n, max(largest, n)
		if (sum-largest)/int64(max(1, len(samples)-1)) > left/count { // the largest may be an exception
			return o.errExpansion()
		}
	}
	return nil
}

// bzip2Blocks returns the number of blocks without the last, and some of them at equal distances.
func bzip2Blocks(in *bufio.Reader) (count int64, samples []bitRange, _ error) {
	var window uint64
	for bits, from, every := int64(8), int64(0), int64(1); ; bits += 8 {
		b, err := in.ReadByte()
		if err == io.EOF {
			return count, samples, nil
		} else if err != nil {
			return 0, nil, err
		}
		window = window<<8 | uint64(b)
		for shift := range int64(8) {
			if window>>shift&(1<<48-1) != bzip2Magic {
				continue
			}
			block := bitRange{from, bits - shift - 48}
			if from = block.to; block.from == 0 { // the file's header
				continue
			}
			if count++; count%every == 0 {
				samples = append(samples, block)
			}
			if len(samples) == bzip2Samples {
				for i := range bzip2Samples / 2 {
					samples[i] = samples[2*i+1]
				}
				samples, every = samples[:bzip2Samples/2], 2*every
			}
		}
	}
}

// bzip2Output returns the number of bytes that a block yields.
func bzip2Output(f io.ReaderAt, block bitRange) (int64, error) {
	b := make([]byte, min((block.to-block.from)/8, bzip2InputMax)+2) // the next block follows
	if _, err := f.ReadAt(b, block.from/8); err != nil {
		return 0, err
	}
	shift := block.from % 8
	for i := range len(b) - 1 {
		b[i] = b[i]<<shift | b[i+1]>>(8-shift)
	}
	n, _ := io.Copy(io.Discard, bzip2.NewReader(bytes.NewReader(slices.Concat([]byte("BZh9"), b)))) // it fails for want of an end
	return n, nil
}
