// This file generates data that compresses like a server's disk.

package bench

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
)

// writeDiskImage writes files of up to 2 MiB, each aligned to 4 KiB: three parts logs, three parts
// database pages, three parts compressed data and one part free space. The data is the same each time,
// has no duplicates, and compresses to a little less than half.
func writeDiskImage(path string, size uint64) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	source := rand.NewChaCha8([32]byte{})
	g := &generator{Rand: rand.New(source)}
	g.common = rand.NewZipf(g.Rand, 1.1, 2, 19_999)
	for range 20_000 {
		word := make([]byte, 2+g.IntN(9))
		for i := range word {
			word[i] = "eeeetttaaooiinnsshrdlcumwfgypbvk"[g.IntN(32)]
		}
		g.words = append(g.words, string(word))
	}
	w, buf := bufio.NewWriter(f), make([]byte, 0, 3<<20)
	for left := size; left > 0 && err == nil; left -= uint64(len(buf)) {
		n := int(min(left, uint64(1+g.IntN(512))*4096))
		kind := g.IntN(10)
		for buf = buf[:0]; len(buf) < n && kind < 6; {
			if g.row++; kind < 3 {
				buf = g.logLine(buf)
			} else {
				buf = g.record(buf)
			}
		}
		if buf = buf[:n]; kind == 9 {
			clear(buf)
		} else if kind >= 6 {
			_, _ = source.Read(buf) // never fails
		}
		_, err = w.Write(buf)
	}
	return errors.Join(err, w.Flush(), f.Close())
}

type generator struct {
	*rand.Rand
	common *rand.Zipf
	words  []string
	row    uint64
}

func (g *generator) word() string { return g.words[g.common.Uint64()] }

func (g *generator) logLine(buf []byte) []byte {
	return fmt.Appendf(buf, "10.0.%d.%d - - [%d.%03d] \"GET /%s/%s?id=%d HTTP/1.1\" 200 %d \"Mozilla/5.0 (X11; Linux x86_64)\" %s %s\n",
		g.IntN(4), g.common.Uint64()%256, 1_800_000_000+g.row/50, g.IntN(1000), g.word(), g.word(), g.IntN(100_000), g.IntN(20_000), g.word(), g.word())
}

func (g *generator) record(buf []byte) []byte {
	for _, column := range []uint64{g.row, g.common.Uint64(), 1_800_000_000 + g.row/7, uint64(g.Uint32())} {
		buf = binary.LittleEndian.AppendUint64(buf, column)
	}
	return fmt.Appendf(buf, "%-16s%-16s%s %s %s\x00", g.word(), g.word(), g.word(), g.word(), g.word())
}
