package wire

import (
	"bytes"
	"hash/crc32"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
)

// compareSums checks this CPU's blockSum and the portable one against hash/crc32.
func compareSums(t *testing.T, data []byte, id identity) {
	t.Helper()
	want := crc32.Checksum(data, castagnoli)
	for _, x := range id {
		want = crc32.Update(want, castagnoli, le.AppendUint64(nil, x))
	}
	if got, portable := blockSum(data, &id), portableBlockSum(data, &id); got != want || portable != want {
		t.Fatalf("the sum of %d bytes is %08x, and the portable one %08x; want %08x", len(data), got, portable, want)
	}
}

// A CRC is affine, so the sums of zeros and of single bits determine all others.
func TestBlockSumOfEachBit(t *testing.T) {
	data := make([]byte, ids.BlockSize)
	compareSums(t, data, identity{})
	for bit := range 8 * len(data) {
		data[bit/8] = 1 << (bit % 8)
		compareSums(t, data, identity{})
		data[bit/8] = 0
	}
	for bit := range 64 * len(identity{}) {
		var id identity
		id[bit/64] = 1 << (bit % 64)
		compareSums(t, data, id)
	}
}

func FuzzBlockSum(f *testing.F) {
	f.Fuzz(func(t *testing.T, pattern []byte, skip uint8, a, b, c, d uint64) {
		id := identity{a, b, c, d}
		compareSums(t, pattern, id)
		buf := bytes.Repeat(append(bytes.Clone(pattern), skip), 3*ids.BlockSize/(len(pattern)+1)+1)[skip:]
		compareSums(t, buf[:ids.BlockSize], id)
		compareSums(t, buf[:ids.BlockSize:ids.BlockSize], id)
	})
}

func BenchmarkBlockSum(b *testing.B) {
	data := bytes.Repeat([]byte{1}, 256*ids.BlockSize)
	for name, sum := range map[string]func([]byte, *identity) uint32{"native": blockSum, "portable": portableBlockSum} {
		b.Run(name, func(b *testing.B) {
			b.SetBytes(int64(len(data)))
			id := identity{1, 2, 3, 4}
			for b.Loop() {
				for at := 0; at < len(data); at += ids.BlockSize {
					sum(data[at:][:ids.BlockSize], &id)
				}
			}
		})
	}
}
