// Package signature finds how much of a disk its partition table, LVM physical volume or file system
// claims. A guest writes those headers, so they are untrusted: every offset is checked, and a probe
// makes at most maxReads reads of at most maxRead bytes.
//
// It verifies no checksums, because a damaged header still shows that the space is in use. It does not
// look inside partitions, logical volumes or containers.
package signature

import (
	"encoding/binary"
	"io"
	"math"
	"math/bits"
)

const (
	sector   = 512
	maxRead  = 1 << 20
	maxReads = 23
)

var le, be = binary.LittleEndian, binary.BigEndian

// Claim is the part of a disk, from its start, that a header declares to be in use.
type Claim struct {
	What  string // for messages, such as "XFS file system"
	Bytes uint64
}

// probes lists the known headers. Each function returns the bytes claimed, or 0 if the disk lacks its header.
var probes = []struct {
	what  string
	bytes func(*disk) uint64
}{
	{"GPT partition table", gpt},
	{"MBR partition table", mbr},
	{"LVM physical volume", lvm},
	{"ext2, ext3 or ext4 file system", ext},
	{"XFS file system", xfs},
	{"Btrfs file system", btrfs},
	{"NTFS file system", ntfs},
	{"exFAT file system", exfat},
	{"FAT file system", fat},
	{"swap area", swap},
	{"LUKS container", luks},
	{"BitLocker container", bitLocker},
	{"RAID member", raid},
}

// Largest returns the largest claim on a disk of size bytes, or the zero Claim if it has no known header.
func Largest(r io.ReaderAt, size uint64) (largest Claim, err error) {
	d := &disk{r: r, size: size}
	for _, p := range probes {
		if n := p.bytes(d); n > largest.Bytes {
			largest = Claim{p.what, n}
		}
	}
	return largest, d.err
}

type disk struct {
	r    io.ReaderAt
	size uint64
	err  error // of the first read that failed
}

// read returns min(n, maxRead) bytes. They are zero beyond the end of the disk, and after an error.
func (d *disk) read(off, n uint64) []byte {
	b := make([]byte, min(n, maxRead))
	if d.err == nil && off < d.size && n > 0 {
		_, d.err = d.r.ReadAt(b[:min(uint64(len(b)), d.size-off)], int64(off))
	}
	return b
}

// has reports whether b has a magic string at an offset.
func has(b []byte, off int, magic string) bool { return string(b[off:off+len(magic)]) == magic }

// times multiplies, and saturates instead of overflowing.
func times(count, unit uint64) uint64 {
	if hi, lo := bits.Mul64(count, unit); hi == 0 {
		return lo
	}
	return math.MaxUint64
}
