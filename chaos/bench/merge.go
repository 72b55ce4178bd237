package bench

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
)

// This benchmark measures how much a host writes to its disks when a snapshot of a full volume is
// replaced by a newer one: by an incremental backup, by a retention that keeps the newest few, and
// by deleting the only snapshot first.
// It counts all that the host's process writes, including the index, from the end of the guest's
// writes to the end of the merges.

const (
	mergeTarget    = 3 // bytes that a host may write for each changed byte
	mergeRounds    = 6
	mergeKeep      = 3       // snapshots that the rotation keeps
	mergeMinChange = 4 << 20 // a round changes 1 % of the volume, but at least this many bytes
	mergePiece     = 1 << 20
	mergeMaxWait   = time.Hour // for one command
)

// MergeResult is what `cairn bench merge -o json` prints.
type MergeResult struct {
	SizeBytes   uint64     `json:"sizeBytes"`
	ChangeBytes uint64     `json:"changeBytes"` // in each round
	Rounds      int        `json:"rounds"`
	Rows        []MergeRow `json:"rows"`
}

// MergeRow is the cost of one way to replace snapshots, on the host that wrote most.
type MergeRow struct {
	Name         string  `json:"name"`
	WriteBytes   int     `json:"writeBytes"`   // size of the guest's writes, which are scattered at random
	WrittenBytes uint64  `json:"writtenBytes"` // in an average round
	Ratio        float64 `json:"ratio"`        // WrittenBytes / ChangeBytes
	Target       float64 `json:"targetAtMost"`
	Met          bool    `json:"met"`
}

// mergeBench is one benchmark in progress.
type mergeBench struct {
	cfg Config
	*cluster.Cluster
	MergeResult
	uri   string
	rng   *rand.Rand
	taken int // snapshots of the rotation
}

// RunMerge measures what backups and the rotation of snapshots make the hosts write.
func RunMerge(ctx context.Context, cfg Config) error {
	cfg.Rounds = cmp.Or(cfg.Rounds, mergeRounds)
	if err := cfg.defaults(); err != nil {
		return err
	}
	if cfg.SizeBytes < 4*mergeMinChange || cfg.SizeBytes%mergePiece != 0 {
		return fmt.Errorf("the size must be a whole number of MiB, and at least %s", ids.FormatSize(4*mergeMinChange))
	}
	return cfg.within(ctx, func(dir string) (_ result, err error) {
		b := &mergeBench{cfg: cfg, rng: rand.New(rand.NewPCG(1, 2))}
		b.MergeResult = MergeResult{SizeBytes: cfg.SizeBytes, ChangeBytes: max(cfg.SizeBytes/100/mergePiece*mergePiece, mergeMinChange), Rounds: cfg.Rounds}
		if b.Cluster, err = cluster.Start(ctx, cluster.Config{Bin: cfg.Bin, Dir: filepath.Join(dir, "c"), Args: []string{"--store-size", fmt.Sprint(2*cfg.SizeBytes + 2<<30)}}); err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, b.Close()) }()
		return &b.MergeResult, b.measure(ctx, filepath.Join(dir, "repo"))
	})
}

// fill creates the volume and writes all of it.
func (b *mergeBench) fill(ctx context.Context) (err error) {
	if err := b.CreateVolume(ctx, volumeName, b.SizeBytes, replicas); err != nil {
		return err
	}
	if b.uri, err = b.Attach(ctx, volumeName, gatewayHost); err != nil {
		return err
	}
	b.cfg.talk("filling %s", ids.FormatSize(b.SizeBytes))
	return b.write(ctx, b.SizeBytes, mergePiece)
}

func (b *mergeBench) measure(ctx context.Context, repo string) (err error) {
	if err := b.fill(ctx); err != nil {
		return err
	}
	backUp := func(ctx context.Context) error { return b.run(ctx, "volume", "backup", volumeName, repo) }
	if err := backUp(ctx); err != nil {
		return err
	}
	if err := b.rows(ctx, "incremental backup", backUp); err != nil {
		return err
	}
	var v struct{ Snapshots []string }
	if err := b.Query(ctx, &v, "volume", "show", volumeName); err != nil {
		return err
	}
	for range mergeKeep {
		if err := errors.Join(b.write(ctx, b.ChangeBytes, mergePiece), b.rotate(ctx)); err != nil {
			return err
		}
	}
	for _, name := range v.Snapshots { // the rotation's oldest snapshot is to hold the whole volume
		if err := b.run(ctx, "snapshot", "rm", "--wait", volumeName+"@"+name); err != nil {
			return err
		}
	}
	if err := b.rows(ctx, fmt.Sprintf("new snapshot, keeping %d", mergeKeep), b.rotate); err != nil {
		return err
	}
	for n := b.taken - mergeKeep + 1; n < b.taken; n++ {
		if err := b.remove(ctx, n); err != nil {
			return err
		}
	}
	return b.rows(ctx, "deleting the only snapshot", func(ctx context.Context) error {
		return errors.Join(b.remove(ctx, b.taken), b.take(ctx))
	})
}

func (b *mergeBench) run(ctx context.Context, args ...string) error {
	_, err := b.CairnWithin(ctx, mergeMaxWait, args...)
	return err
}

// rotate takes a snapshot, and deletes the oldest if there are too many.
func (b *mergeBench) rotate(ctx context.Context) error {
	if err := b.take(ctx); err != nil || b.taken <= mergeKeep {
		return err
	}
	return b.remove(ctx, b.taken-mergeKeep)
}

func (b *mergeBench) take(ctx context.Context) error {
	b.taken++
	return b.run(ctx, "volume", "snapshot", "create", volumeName, "--name", fmt.Sprint("s", b.taken))
}

func (b *mergeBench) remove(ctx context.Context, n int) error {
	return b.run(ctx, "snapshot", "rm", "--wait", fmt.Sprint(volumeName, "@s", n))
}

// rows measures one way to replace snapshots, after large and after small writes.
func (b *mergeBench) rows(ctx context.Context, name string, replace func(context.Context) error) error {
	for _, size := range []int{mergePiece, ids.BlockSize} {
		b.cfg.talk("%s, after writes of %s", name, ids.FormatSize(uint64(size)))
		sums, most := map[string]uint64{}, uint64(0)
		for range b.Rounds {
			if err := b.write(ctx, b.ChangeBytes, size); err != nil {
				return err
			}
			before, err := b.written()
			if err != nil {
				return err
			}
			if err := errors.Join(replace(ctx), b.awaitMerges(ctx)); err != nil {
				return err
			}
			after, err := b.written()
			if err != nil {
				return err
			}
			for host := range after {
				sums[host] += after[host] - before[host]
				most = max(most, sums[host])
			}
		}
		if most == 0 {
			return errors.New("the kernel does not count writes to this file system; choose another with --dir")
		}
		row := MergeRow{Name: name, WriteBytes: size, WrittenBytes: most / uint64(b.Rounds), Target: mergeTarget}
		row.Ratio = float64(row.WrittenBytes) / float64(b.ChangeBytes)
		row.Met = row.Ratio <= row.Target
		b.Rows = append(b.Rows, row)
	}
	return nil
}

func (b *mergeBench) awaitMerges(ctx context.Context) error {
	return b.Await(ctx, "the end of the merges", func(ctx context.Context) (bool, string, error) {
		var v struct{ LayersToMerge int }
		err := b.Query(ctx, &v, "volume", "show", volumeName)
		return v.LayersToMerge == 0, fmt.Sprint(v.LayersToMerge, " layers are left"), err
	})
}

// write changes total bytes, in writes of one size at distinct random places.
func (b *mergeBench) write(ctx context.Context, total uint64, size int) error {
	dev, err := nbdclient.Dial(ctx, b.uri, nil)
	if err != nil {
		return err
	}
	places, stamp := b.rng.Perm(int(b.SizeBytes) / size)[:int(total)/size], b.rng.Uint64()
	err = inParts(8, len(places), 1, func(i, _ int) error {
		buf := make([]byte, size)
		for at := 0; at < size; at += ids.BlockSize {
			binary.LittleEndian.PutUint64(buf[at:], stamp|1)
		}
		_, err := dev.WriteAt(buf, int64(places[i])*int64(size))
		return errors.Join(err, ctx.Err())
	})
	return errors.Join(err, dev.Flush(), dev.Close())
}

// written returns the bytes that each host's process has written to disks so far.
func (b *mergeBench) written() (map[string]uint64, error) {
	out := map[string]uint64{}
	for _, host := range b.Names("host") {
		pid, err := b.Pid(host)
		if err != nil {
			return nil, err
		}
		if _, out[host], err = diskBytesOf(pid); err != nil {
			return nil, err
		}
	}
	return out, nil
}

func (r *MergeResult) table() string {
	return columns(func(w io.Writer) {
		fmt.Fprintf(w, "a full volume of %s, of which %s change in each of %d rounds\n\n", ids.FormatSize(r.SizeBytes), ids.FormatSize(r.ChangeBytes), r.Rounds)
		fmt.Fprintf(w, "%-26s\tguest writes\tMiB per host\t× change\ttarget\t\t\n", "")
		for _, f := range r.Rows {
			fmt.Fprintf(w, "%-26s\t%s\t%.1f\t%.2f\t%s\t\n", f.Name, ids.FormatSize(uint64(f.WriteBytes)), float64(f.WrittenBytes)/(1<<20), f.Ratio, verdict("≤", f.Target, f.Met))
		}
	})
}
