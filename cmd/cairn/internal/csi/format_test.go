package csi

import (
	"bytes"
	"errors"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// blocks are the blocks of a disk that are not zeros, by offset.
type blocks map[int64]string

// crashingDisk fails from its nth write or flush on. Each write since the last flush then survives
// or not, at random.
type crashingDisk struct {
	durable, cached blocks
	left            int // operations until the crash; negative: no crash
	random          *rand.Rand
}

var errCrashed = errors.New("crashed")

func newCrashingDisk(content blocks, left int, seed uint64) (*crashingDisk, disk) {
	c := &crashingDisk{durable: maps.Clone(content), cached: blocks{}, left: left, random: rand.New(rand.NewPCG(seed, 0))}
	return c, disk{file: c, size: 16 * blockBytes, allocated: func(in span) ([]span, error) { return []span{in}, nil }}
}

func (c *crashingDisk) ReadAt(p []byte, at int64) (int, error) {
	clear(p)
	for _, layer := range []blocks{c.durable, c.cached} {
		for off, b := range layer {
			if off >= at && off < at+int64(len(p)) {
				copy(p[off-at:], b)
			}
		}
	}
	return len(p), nil
}

func (c *crashingDisk) WriteAt(p []byte, at int64) (int, error) {
	c.cached[at] = string(p)
	return len(p), c.step()
}

func (c *crashingDisk) Sync() error {
	err := c.step()
	if err == nil {
		c.persist(func() bool { return true })
	}
	return err
}

func (c *crashingDisk) step() error {
	if c.left--; c.left != -1 {
		return nil
	}
	c.persist(func() bool { return c.random.IntN(2) == 0 })
	return errCrashed
}

func (c *crashingDisk) persist(survives func() bool) {
	for _, at := range slices.Sorted(maps.Keys(c.cached)) {
		if b := c.cached[at]; survives() {
			if c.durable[at] = b; isZero([]byte(b)) {
				delete(c.durable, at)
			}
		}
	}
	clear(c.cached)
}

func filled(b byte, numbers ...int64) blocks {
	out := blocks{}
	for _, n := range numbers {
		out[n*blockBytes] = string(bytes.Repeat([]byte{b}, int(blockBytes)))
	}
	return out
}

// formatWith formats a disk that crashes after some operations, and returns what is durable then.
func formatWith(content, image blocks, operations int, seed uint64) (blocks, error) {
	c, d := newCrashingDisk(content, operations, seed)
	_, from := newCrashingDisk(image, -1, 0)
	err := d.blank()
	if err == nil {
		err = d.install(from)
	}
	return c.durable, err
}

// A format crashes at every step, and so does the next one, which has another layout. The volume is
// then either completely formatted, or can be formatted or used as an empty raw volume.
func TestFormatSurvivesCrashAtEveryStep(t *testing.T) {
	images := []blocks{filled(1, 0, 1, 2, 9, 15), filled(2, 0, 2, 12)}
	var attempt func(content blocks, n int, seed uint64)
	attempt = func(content blocks, n int, seed uint64) {
		for operations := 0; ; operations++ {
			after, err := formatWith(content, images[n], operations, seed)
			if err != nil && err != errCrashed {
				t.Fatalf("seed %d, attempt %d: %v", seed, n, err)
			}
			if err == nil || after[0] == images[n][0] {
				if !maps.Equal(after, images[n]) {
					t.Fatalf("seed %d, attempt %d: after %d operations the superblock is valid, but the rest differs", seed, n, operations)
				}
			} else if c, d := newCrashingDisk(after, -1, 0); d.abandonFormat() != nil || len(c.durable) > 0 {
				t.Fatalf("seed %d, attempt %d: a raw volume starts with %d blocks of data", seed, n, len(c.durable))
			} else if n+1 < len(images) {
				attempt(after, n+1, seed+1)
			}
			if err == nil {
				return
			}
		}
	}
	for seed := range uint64(8) {
		attempt(blocks{}, 0, seed)
	}
}

func TestFormatLeavesDataAlone(t *testing.T) {
	under := func(head []byte, rest blocks) blocks {
		rest[0] = string(head)
		return rest
	}
	changed := marker(8 * blockBytes)
	changed[1024] = 1
	for name, content := range map[string]blocks{
		"data in the first block":           filled(7, 0),
		"data in the last block":            filled(7, 15),
		"a file system without superblock":  filled(7, 1, 2, 3),
		"a marker that was written over":    under(changed, blocks{}),
		"more data than the marker planned": under(marker(blockBytes), filled(7, 4, 10)),
	} {
		if after, err := formatWith(content, filled(1, 0, 1), -1, 0); err != errHasData || !maps.Equal(after, content) {
			t.Errorf("%s: %v, unchanged: %v", name, err, maps.Equal(after, content))
		}
	}
}

func TestFormatMakesCleanFileSystems(t *testing.T) {
	testenv.Programs(t, "mkfs.ext4", "e2fsck", "mkfs.xfs", "xfs_repair")
	const size = 320 << 20
	for kind, check := range map[string]string{"ext4": "e2fsck", "xfs": "xfs_repair"} {
		dir := t.TempDir()
		f, err := os.Create(filepath.Join(dir, "volume"))
		if err != nil {
			t.Fatal(err)
		}
		op, volume := &operation{Staging: dir}, sparseDisk(f, size)
		if err := errors.Join(f.Truncate(size), op.format(volume, kind)); err != nil {
			t.Fatal(err)
		}
		if head, err := volume.head(); err != nil || detectFS(head) != kind {
			t.Errorf("%s is detected as %q: %v", kind, detectFS(head), err)
		}
		if err := op.format(volume, kind); err != errHasData {
			t.Errorf("formatting %s again: %v", kind, err)
		}
		if out, err := exec.Command(check, "-f", "-n", f.Name()).CombinedOutput(); errors.Join(err, f.Close()) != nil {
			t.Errorf("%s: %v: %s", check, err, out)
		}
	}
}

func TestDetectFS(t *testing.T) {
	unfinishedXFS := "XFSB" + string(make([]byte, 122)) + "\x01"
	for text, want := range map[string]string{"": "", "data": "", string(marker(1)): "", unfinishedXFS: "", "XFSB": "xfs", string(make([]byte, 1080)) + "\x53\xef": "ext4"} {
		head := make([]byte, blockBytes)
		copy(head, text)
		if got := detectFS(head); got != want {
			t.Errorf("%.10q is detected as %q, want %q", text, got, want)
		}
	}
}
