package signature

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
)

const mib = 1 << 20

// Each file in testdata has the first 68 KiB of a disk, as its usual tool has written them.
var samples = map[string]Claim{
	"ext2":        {"ext2", 1024 * mib}, // with blocks of 1 KiB
	"ext4":        {"ext4", 1024 * mib},
	"xfs":         {"XFS", 1024 * mib},
	"btrfs":       {"Btrfs", 1024 * mib},
	"ntfs":        {"NTFS", 1024 * mib},
	"exfat":       {"exFAT", 1024 * mib},
	"fat32":       {"FAT", 1024 * mib},
	"fat16":       {"FAT", 16 * mib},
	"swap":        {"swap", 1024 * mib},
	"mbr":         {"MBR", 512 * mib}, // the partitions fill half of the disk
	"gpt":         {"GPT", 512*mib + 33*512},
	"gpt-4k":      {"GPT", 512*mib + 5*4096},
	"lvm":         {"LVM", 1024 * mib},
	"lvm-reduced": {"LVM", 509 * mib}, // after pvresize --setphysicalvolumesize 512m
}

func sample(t testing.TB, name string) []byte {
	packed, err := os.ReadFile("testdata/" + name + ".gz")
	if err != nil {
		t.Fatal(err)
	}
	r, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		t.Fatal(err)
	}
	b, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

type readerFunc func([]byte, int64) (int, error)

func (f readerFunc) ReadAt(p []byte, off int64) (int, error) { return f(p, off) }

// probe fails the test if a read exceeds the bounds or the disk, which has zeros after head.
func probe(t *testing.T, head []byte, size uint64) Claim {
	reads := 0
	c, err := Largest(readerFunc(func(p []byte, off int64) (int, error) {
		if reads++; reads > maxReads || len(p) == 0 || len(p) > maxRead || off < 0 || uint64(off)+uint64(len(p)) > size {
			t.Fatalf("read %d has %d bytes at %d", reads, len(p), off)
		}
		copy(p, head[min(off, int64(len(head))):])
		return len(p), nil
	}), size)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestLargestOfRealHeaders(t *testing.T) {
	for name, want := range samples {
		if got := probe(t, sample(t, name), 2048*mib); got.Bytes != want.Bytes || !strings.Contains(got.What, want.What) {
			t.Errorf("%s: %v, want %v", name, got, want)
		}
	}
}

func TestLVMTextWrapsAroundItsArea(t *testing.T) {
	const first = 100
	b := sample(t, "lvm-reduced")
	area := b[4096:]
	off, n := le.Uint64(area[40:]), le.Uint64(area[48:])
	le.PutUint64(area[32:], off+first)
	copy(area[sector:], area[off+first:off+n])
	clear(area[off+first:])
	if got := probe(t, b, 1024*mib); got.Bytes != samples["lvm-reduced"].Bytes {
		t.Error(got)
	}
}

func TestContainersClaimTheWholeDisk(t *testing.T) {
	for what, head := range map[string]string{
		"LUKS": "LUKS\xba\xbe\x00\x02", "BitLocker": "\xeb\x58\x90-FVE-FS-", "RAID": strings.Repeat("\x00", 4096) + "\xfc\x4e\x2b\xa9\x01",
	} {
		if got := probe(t, []byte(head), 64*mib); got.Bytes != 64*mib || !strings.Contains(got.What, what) {
			t.Errorf("%s: %v", what, got)
		}
	}
}

func TestOtherDataClaimsNothing(t *testing.T) {
	b, random := make([]byte, 68<<10), rand.NewChaCha8([32]byte{})
	for range 100 {
		if c := probe(t, b, mib); c != (Claim{}) {
			t.Fatal(c)
		}
		_, _ = random.Read(b) // never fails
		copy(b[510:], bootMagic)
	}
}

func TestLargestReportsReadErrors(t *testing.T) {
	if _, err := Largest(readerFunc(func([]byte, int64) (int, error) { return 0, os.ErrClosed }), mib); !errors.Is(err, os.ErrClosed) {
		t.Error(err)
	}
}

func FuzzLargest(f *testing.F) {
	for name := range samples {
		f.Add(bytes.TrimRight(sample(f, name), "\x00"))
	}
	f.Fuzz(func(t *testing.T, head []byte) {
		probe(t, head, uint64(len(head)))
		probe(t, head, 1<<50)
	})
}
