// This file compresses and decodes single blocks. A compressed block is
//
//	 0          4       5        7
//	+----------+-------+--------+------------+---------+
//	| checksum | codec | length | zstd frame | padding |
//	+----------+-------+--------+------------+---------+
//
// wire.Entry.Stamp defines the checksum, and wire.CompressedUnit and its neighbours the sizes.

package store

import (
	"bytes"
	"math"
	"runtime"
	"sync"

	"github.com/klauspost/compress/zstd"

	"github.com/cairnstore/cairn/proto/wire"
)

const (
	codecZstd  = 1
	frameStart = 7

	// cpusPerEncoder bounds the blocks that all stores of a host compress at once.
	cpusPerEncoder = 8
)

var encoder = sync.OnceValue(func() *zstd.Encoder {
	e, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithAllLitEntropyCompression(true), zstd.WithEncoderCRC(false),
		zstd.WithSingleSegment(true), zstd.WithWindowSize(blockBytes), zstd.WithEncoderConcurrency(max(runtime.GOMAXPROCS(0)/cpusPerEncoder, 1)))
	must(err == nil, "the options of the encoder are invalid")
	return e
})

// blockDecoder has more room than a block, because zstd then copies in larger steps.
type blockDecoder struct {
	*zstd.Decoder
	room [blockBytes + 64]byte
}

var blockDecoders = sync.Pool{New: func() any {
	d, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(blockBytes))
	must(err == nil, "the options of the decoder are invalid")
	return &blockDecoder{Decoder: d}
}}

// decode calls use with the content of a compressed block, unless that is malformed.
func decode(compressed []byte, use func(block []byte)) bool {
	if len(compressed) < frameStart || compressed[4] != codecZstd || int(le.Uint16(compressed[5:])) > len(compressed)-frameStart {
		return false
	}
	d := blockDecoders.Get().(*blockDecoder)
	defer blockDecoders.Put(d)
	block, err := d.DecodeAll(compressed[frameStart:][:le.Uint16(compressed[5:])], d.room[:0])
	if err != nil || len(block) != blockBytes {
		return false
	}
	use(block)
	return true
}

// Decompress fills block from a compressed one, which it may overlap. It returns false if that is malformed, but
// verifies no checksum.
func Decompress(block, compressed []byte) bool {
	return decode(compressed, func(b []byte) { copy(block, b) })
}

// encodeFrame is a variable so that tests can make it faulty.
var encodeFrame = func(block, to []byte) []byte { return encoder().EncodeAll(block, to) }

// compress appends a compressed block without its checksum. It appends nothing if that would save too little,
// or would not decode to the block: all replicas run the same encoder, so a fault in it could destroy them all.
func compress(to, block []byte) []byte {
	start := len(to)
	to = encodeFrame(block, append(to, 0, 0, 0, 0, codecZstd, 0, 0))
	size := len(to) - start
	if size > wire.MaxCompressed {
		return to[:start]
	}
	le.PutUint16(to[start+5:], uint16(size-frameStart))
	to = append(to, zeros[:max(wire.MinCompressed-size, -size&(wire.CompressedUnit-1))]...)
	same := false
	if decode(to[start:], func(b []byte) { same = bytes.Equal(b, block) }); !same {
		return to[:start]
	}
	return to
}

// A block is not tried if a sample of its bytes has an entropy above 7.3 bits. Random bytes have about 7.6.
const (
	sampleRuns    = 32
	sampleRun     = 16 // bytes; runs see all fields of a table's rows
	sampleBytes   = sampleRuns * sampleRun
	randomEntropy = 7.3
)

// information[n] is the number of bits, in 1/256, that n equal bytes add to a sample.
var information = func() (bits [sampleBytes + 1]uint32) {
	for n := 1; n <= sampleBytes; n++ {
		bits[n] = uint32(256 * float64(n) * math.Log2(sampleBytes/float64(n)))
	}
	return bits
}()

// looksRandom reports whether a block is almost certainly encrypted or compressed already.
func looksRandom(block []byte) bool {
	var counts [256]uint16
	for at := 0; at < blockBytes; at += blockBytes / sampleRuns {
		for _, b := range block[at : at+sampleRun] {
			counts[b]++
		}
	}
	bits := uint32(0)
	for _, n := range &counts {
		bits += information[n]
	}
	return float64(bits) > randomEntropy*256*sampleBytes
}
