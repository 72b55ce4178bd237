// This file compares `cairn store rescue` with the speed of the disk.

package bench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	rescueTarget = 0.5
	diskDepth    = 8 // reads of 1 MiB in flight
)

// rescueResult is what `cairn bench rescue -o json` prints. Its rates are those of each round.
type rescueResult struct {
	SizeBytes uint64    `json:"sizeBytes"`
	Disk      []float64 `json:"diskMBPerS"`
	Read      []float64 `json:"readMBPerS"`   // the whole command, with the image discarded
	Export    []float64 `json:"exportMBPerS"` // with the image written to the same disk
	Ratio     float64   `json:"ratio"`        // of the medians of Read and Disk
	Target    float64   `json:"targetAtLeast"`
}

// RunRescue measures how fast a full volume is read from its three stopped stores.
func RunRescue(ctx context.Context, cfg Config) error {
	if err := cfg.defaults(); err != nil {
		return err
	}
	if cfg.SizeBytes%mergePiece != 0 {
		return status.Errorf(status.Invalid, "the size must be a whole number of MiB")
	}
	return cfg.within(ctx, func(dir string) (result, error) {
		if err := fillStores(ctx, cfg, filepath.Join(dir, "c")); err != nil {
			return nil, err
		}
		r := &rescueResult{SizeBytes: cfg.SizeBytes, Target: rescueTarget}
		for round := range cfg.Rounds {
			cfg.talk("round %d of %d", round+1, cfg.Rounds)
			if err := r.round(ctx, cfg.Bin, dir); err != nil {
				return nil, err
			}
		}
		r.Ratio = median(r.Read) / median(r.Disk)
		return r, nil
	})
}

// fillStores leaves a stopped cluster with one full volume.
func fillStores(ctx context.Context, cfg Config, dir string) (err error) {
	b := &mergeBench{cfg: cfg, rng: rand.New(rand.NewPCG(1, 2)), SizeBytes: cfg.SizeBytes}
	if b.Cluster, err = cluster.Start(ctx, cluster.Config{Bin: cfg.Bin, Dir: dir, Args: []string{"--store-size", fmt.Sprint(2*cfg.SizeBytes + 2<<30)}}); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.Down()) }()
	if err := b.fill(ctx); err != nil {
		return err
	}
	return b.WaitInSync(ctx, volumeName)
}

func (r *rescueResult) round(ctx context.Context, bin, dir string) error {
	image := filepath.Join(dir, "image")
	rescue := func(to string) error {
		var said strings.Builder
		cmd := exec.CommandContext(ctx, bin, "store", "rescue", "--store", filepath.Join(dir, "c", "host-*", "store-1"), volumeName, to)
		cmd.Stderr = &said
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("cairn store rescue: %w: %s", err, &said)
		}
		return nil
	}
	for _, step := range []struct {
		rates *[]float64
		run   func(string) error
		path  string
	}{{&r.Export, rescue, image}, {&r.Disk, readDirectly, image}, {&r.Read, rescue, "-"}} {
		began := time.Now()
		if err := step.run(step.path); err != nil {
			return err
		}
		*step.rates = append(*step.rates, float64(r.SizeBytes)/1e6/time.Since(began).Seconds())
	}
	return os.Remove(image)
}

// readDirectly reads a file from start to end, bypassing the page cache.
func readDirectly(path string) error {
	d, err := disk.OpenReadOnly(path)
	if err != nil {
		return err
	}
	type read struct {
		buf []byte
		err error
	}
	done := make(chan read, diskDepth)
	for range diskDepth {
		done <- read{buf: disk.Aligned(mergePiece)}
	}
	for off := int64(0); off < d.Size() && err == nil; off += mergePiece {
		last := <-done
		err = last.err
		d.Submit(&disk.Op{Kind: disk.Read, Direct: true, Off: off, Bufs: [][]byte{last.buf}, Done: func(err error) { done <- read{last.buf, err} }})
	}
	for range diskDepth {
		err = errors.Join(err, (<-done).err)
	}
	return errors.Join(err, d.Close())
}

func (r *rescueResult) table() string {
	row := func(name string, rates []float64) string {
		return fmt.Sprintf("%-28s %5.0f MB/s (each: %s)\n", name, median(rates), list(rates))
	}
	return row("sequential read of the disk", r.Disk) + row("rescue, image discarded", r.Read) + row("rescue to the same disk", r.Export) +
		fmt.Sprintf("rescue reads at %.2f of the disk's speed; target ≥ %.1f: %s\n", r.Ratio, r.Target, met(r.Ratio >= r.Target))
}
