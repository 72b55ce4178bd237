// This file measures what compression gains and costs in one store.

package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

const (
	// DefaultSample stands for a system disk.
	DefaultSample = "/usr"
	sampleBytes   = 128 << 20
)

// readSample returns blocks from all over a file, or the files of a directory. It leaves out zeros, which no store keeps.
func readSample(root string) (sample []byte, err error) {
	sizes, total := map[string]int64{}, int64(0)
	err = filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		info, err := d.Info()
		if err == nil {
			sizes[path] = int64(wire.WholeBlocks(int(info.Size())))
			total += sizes[path]
		}
		return err
	})
	stride, at := (total/sampleBytes+1)*ids.BlockSize, int64(0)
	for _, path := range slices.Sorted(maps.Keys(sizes)) {
		if at < sizes[path] && err == nil {
			sample, at, err = appendBlocks(sample, path, at, stride)
		}
		at -= sizes[path]
	}
	if err == nil && len(sample) < bigBlocks*ids.BlockSize {
		err = errors.New("it has less than 1 MiB of data")
	}
	if err != nil {
		return nil, status.Errorf(status.Invalid, "cannot take a sample of %s: %w; give --sample a readable disk image or directory", root, err)
	}
	return sample, nil
}

// appendBlocks appends a file's blocks from at on, and returns the next offset after its end.
func appendBlocks(sample []byte, path string, at, stride int64) (_ []byte, next int64, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, 0, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	for ; ; at += stride {
		block := make([]byte, ids.BlockSize)
		if n, err := f.ReadAt(block, at); n == 0 && err == io.EOF {
			return sample, at, nil
		} else if err != nil && err != io.EOF {
			return nil, 0, err
		}
		if slices.Max(block) > 0 {
			sample = append(sample, block...)
		}
	}
}

// sampleWrites returns writes of n blocks of a sample, in turn, to the blocks that at chooses.
func (m *requestMaker) sampleWrites(sample []byte, n int, at func() int) func(*wire.Request) {
	return func(q *wire.Request) {
		if m.data = m.data[n*ids.BlockSize:]; len(m.data) < n*ids.BlockSize || m.ctr == 0 {
			m.data = sample
		}
		m.write(q, at(), n)
		q.Flags = wire.FlagPlaced
	}
}

// compression fills a store that has the reserves of a large one, first with the sample and then with random data.
func (b *storeBench) compression(ctx context.Context) error {
	sample, err := readSample(b.cfg.Sample)
	if err != nil {
		return err
	}
	for _, data := range []struct {
		name       string
		blocks     []byte
		leastMiBps float64
	}{{b.cfg.Sample, sample, 60}, {"random data", newMaker(0).data, 500}} {
		o, err := b.makeStore("store", b.cfg.StoreBytes, min(b.cfg.StoreBytes/fillSegments>>20, 64)<<20)
		if err != nil {
			return err
		}
		o.SetFill(store.Fill{Percent: store.MaxFillPercent, ReserveBytes: ids.BlockSize})
		o.ExcludeOldReleases()
		c := compressionRun{b, o, newMaker(0), data.name, data.blocks}
		if err = c.background(ctx, data.leastMiBps); err == nil {
			err = c.untilFull(ctx)
		}
		if err = errors.Join(err, o.remove()); err != nil {
			return err
		}
	}
	return nil
}

// compressionRun is a store that is filled with one kind of data.
type compressionRun struct {
	b      *storeBench
	o      *openStore
	m      *requestMaker
	name   string
	sample []byte
}

// add adds a figure. Its target is a least value if that is positive, and otherwise the negative of the most.
func (c *compressionRun) add(name string, value float64, unit string, target float64) {
	f := StoreFigure{Name: c.name + ": " + name, Value: value, Unit: unit, Met: true}
	if target > 0 {
		f.Target, f.Met = fmt.Sprint("≥ ", target), value >= target
	} else if target < 0 {
		f.Target, f.Met = fmt.Sprint("≤ ", -target), value <= -target
	}
	c.b.add(f)
}

// grow fills eighths of the room that the store has left, and reports whether that was any.
func (c *compressionRun) grow(ctx context.Context, eighths uint64) (bool, error) {
	n := int(c.o.Usage().RoomBytes * eighths / 8 / (bigBlocks * ids.BlockSize))
	if n == 0 {
		return false, nil
	}
	_, err := c.o.run(ctx, load{depth: min(n, 4), count: n, next: c.m.sampleWrites(c.sample, bigBlocks, func() int {
		c.m.blocks += bigBlocks
		return c.m.blocks - bigBlocks
	})})
	return true, errors.Join(err, ctx.Err())
}

// background measures the compressor alone, and reads of the oldest data before and after it.
func (c *compressionRun) background(ctx context.Context, leastMiBps float64) error {
	if _, err := c.grow(ctx, 7); err != nil {
		return err
	}
	plain, err := c.readCPU(ctx)
	if err != nil {
		return err
	}
	before, cpu := c.o.Usage(), ownCPU()
	c.o.Compress(map[ids.VolumeID]bool{volumeID: true})
	for left := before.BacklogBytes + 1; c.o.Usage().BacklogBytes < left; {
		if left = c.o.Usage().BacklogBytes; linux.Sleep(ctx, 2*time.Second) != nil {
			return ctx.Err()
		}
	}
	after := c.o.Usage()
	c.add("compressor, for each second of CPU time", float64(before.BacklogBytes-after.BacklogBytes)/(1<<20)/(ownCPU()-cpu).Seconds(), "MiB", leastMiBps)
	if after.CopiedBytes == before.CopiedBytes {
		return nil
	}
	compressed, err := c.readCPU(ctx)
	c.add("CPU added to an uncached 4k read", compressed[0]-plain[0], "µs", -20)
	c.add("CPU added to an uncached 1 MiB read", (compressed[1]-plain[1])/1000, "ms", -4)
	return err
}

// readCPU returns the µs of a small and of a large read, in the older half of the data.
func (c *compressionRun) readCPU(ctx context.Context) (us [2]float64, err error) {
	m := newMaker(c.m.blocks / 2)
	for i, l := range []load{{depth: 32, next: m.randomRead, onLoop: true}, {depth: 4, next: m.bigRead}} {
		runs, err := c.b.repeat(ctx, c.o, l, c.b.cfg.Rounds)
		if err != nil {
			return us, err
		}
		us[i] = median(pick(runs, loadResult.cpuUs))
	}
	return us, nil
}

// untilFull writes without a pause until the store refuses new data. If that has compressed, it overwrites it at random.
func (c *compressionRun) untilFull(ctx context.Context) (err error) {
	for more := true; more && err == nil; {
		more, err = c.grow(ctx, 4)
	}
	u := c.o.Usage()
	c.add("raw bytes for each byte when full, 3 replicas", replicas*float64(u.RawBytes)/float64(u.LiveBytes), "", 0)
	if err != nil || !u.Overcommitted {
		return err
	}
	overwrites := load{depth: 32, count: c.m.blocks * min(c.b.cfg.Overwrites, 2) / 4, next: c.m.sampleWrites(c.sample, 1, func() int { return c.m.rng.IntN(c.m.blocks) })}
	for pass := 0; pass < 3 && err == nil; pass++ { // the first two bring compaction to its steady state
		u = c.o.Usage()
		_, err = c.o.run(ctx, overwrites)
	}
	c.add("write amplification when full", float64(written(c.o.Usage())-written(u))/float64(overwrites.count)/ids.BlockSize, "×", -6)
	return errors.Join(err, ctx.Err())
}
