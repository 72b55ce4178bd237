// This file measures how much of the space that `cairn df` promises can be written.

package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/internal/linux"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	spaceHosts, spaceStores = 4, 2 // stores per host
	spaceVolumes            = 2
	spacePiece, spaceChunk  = 1 << 20, 64 << 20
	spaceTarget             = 0.9
	spaceRecheck            = time.Second // a writer that has found no space looks again after this time
)

var spaceOrders = []string{"sequential", "touched", "random", "grown"}

// spaceResult is what `cairn bench space -o json` prints.
type spaceResult struct {
	Orders []spaceRun `json:"orders"`
	Target float64    `json:"targetShare"`
}

type spaceRun struct {
	Order     string  `json:"order"`
	Effective uint64  `json:"effectiveBytes"`
	Written   uint64  `json:"writtenBytes"` // before the first write that failed or lost a replica
	Share     float64 `json:"share"`
	LongestMs float64 `json:"longestWriteMs"`
	LastMs    float64 `json:"lastWriteMs"`
}

// RunSpace fills a cluster with stores of cfg.SizeBytes, once in each of the named orders, or in all.
func RunSpace(ctx context.Context, cfg Config, orders []string) error {
	if err := cfg.defaults(); err != nil {
		return err
	}
	if len(orders) == 0 {
		orders = spaceOrders
	}
	for _, order := range orders {
		if !slices.Contains(spaceOrders, order) {
			return status.Errorf(status.Invalid, "unknown order %q: use %s", order, strings.Join(spaceOrders, ", "))
		}
	}
	return cfg.within(ctx, func(dir string) (result, error) {
		r := &spaceResult{Target: spaceTarget}
		for i, order := range orders {
			cfg.talk("filling a cluster: %s", order)
			run, err := fillCluster(ctx, cfg, filepath.Join(dir, fmt.Sprint(i)), order)
			if err != nil {
				return nil, err
			}
			r.Orders = append(r.Orders, run)
		}
		return r, nil
	})
}

// filler writes to the volumes of one cluster.
type filler struct {
	cairnSide
	spaceRun
	devs   []*nbdclient.Client
	pieces []int64 // not written yet; the volumes take turns
}

func fillCluster(ctx context.Context, cfg Config, dir, order string) (_ spaceRun, err error) {
	size, stores := fmt.Sprint(cfg.SizeBytes), spaceStores
	if order == "grown" {
		stores = 1
	}
	f := &filler{Order: order}
	f.Cluster, err = cluster.Start(ctx, cluster.Config{Bin: cfg.Bin, Dir: dir, Hosts: spaceHosts, Args: []string{"--stores", fmt.Sprint(stores), "--store-size", size}})
	if err != nil {
		return spaceRun{}, err
	}
	defer func() {
		for _, dev := range f.devs {
			err = errors.Join(err, dev.Close())
		}
		err = errors.Join(err, f.Close())
	}()
	if err := f.prepare(ctx, stores); err != nil {
		return spaceRun{}, err
	}
	if err := f.fill(ctx); err != nil || order != "grown" {
		return f.spaceRun, err
	}
	for _, host := range f.Names("host") {
		if _, err := f.Cairn(ctx, "store", "add", filepath.Join(dir, host+".added"), "--size", size, "--thin", "--host", host); err != nil {
			return spaceRun{}, err
		}
	}
	if err := errors.Join(f.measure(ctx), linux.Sleep(ctx, spaceRecheck)); err != nil {
		return spaceRun{}, err
	}
	err = f.fill(ctx)
	return f.spaceRun, err
}

// measure reads the effective space, once all stores have reported and all replicas are in sync.
func (f *filler) measure(ctx context.Context) error {
	err := f.Await(ctx, "all stores report their space", func(ctx context.Context) (bool, string, error) {
		type store struct{ RoomBytes *uint64 }
		var stores []store
		err := f.Query(ctx, &stores, "store", "ls")
		return !slices.Contains(stores, store{}), "", err
	})
	for i := range f.devs {
		err = errors.Join(err, f.WaitInSync(ctx, diskName(i)))
	}
	var df struct {
		ByReplicas [replicas]struct{ EffectiveBytes uint64 }
	}
	err = errors.Join(err, f.Query(ctx, &df, "df"))
	f.Effective = df.ByReplicas[replicas-1].EffectiveBytes
	f.Share = float64(f.Written) / float64(max(f.Effective, 1))
	return err
}

// prepare creates volumes that together exceed the final space, and puts their pieces in order.
func (f *filler) prepare(ctx context.Context, stores int) error {
	if err := f.measure(ctx); err != nil {
		return err
	}
	size := int64(f.Effective/spaceVolumes/spaceChunk+1) * spaceChunk
	for i := range spaceVolumes * spaceStores / stores {
		if err := f.add(ctx, uint64(size)); err != nil {
			return err
		}
		dev, err := nbdclient.Dial(ctx, f.uris[i], nil)
		if err != nil {
			return err
		}
		f.devs = append(f.devs, dev)
		for off := int64(0); f.Order == "touched" && off < size; off += spaceChunk {
			if _, err := dev.WriteAt([]byte{1}, off); err != nil {
				return err
			}
		}
	}
	for n := range size / spacePiece * int64(len(f.devs)) {
		f.pieces = append(f.pieces, n)
	}
	if f.Order == "random" || f.Order == "grown" {
		rand.New(rand.NewPCG(1, 1)).Shuffle(len(f.pieces), func(i, j int) { f.pieces[i], f.pieces[j] = f.pieces[j], f.pieces[i] })
	}
	return nil
}

// fill writes until a write is refused, or succeeds only because a full store was excluded.
func (f *filler) fill(ctx context.Context) error {
	data, volumes := slices.Repeat([]byte{7}, spacePiece), int64(len(f.devs))
	for ; len(f.pieces) > 0 && ctx.Err() == nil; f.pieces = f.pieces[1:] {
		disk, began := int(f.pieces[0]%volumes), time.Now()
		_, err := f.devs[disk].WriteAt(data, f.pieces[0]/volumes*spacePiece)
		took := time.Since(began)
		if f.LastMs = inMs(took); errors.Is(err, status.NoSpace) {
			return nil
		} else if err != nil {
			return err
		}
		if took > time.Second { // no store is excluded sooner
			if lost, err := f.lostReplica(ctx, disk); lost || err != nil {
				return err
			}
		}
		f.Written += spacePiece
		f.Share, f.LongestMs = float64(f.Written)/float64(f.Effective), max(f.LongestMs, inMs(took))
	}
	return ctx.Err()
}

// lostReplica reports whether a volume continues without a store that is full.
func (f *filler) lostReplica(ctx context.Context, disk int) (bool, error) {
	var volume struct {
		Members []struct {
			Store  string
			InSync bool
		}
	}
	type store struct {
		ID        string
		RoomBytes uint64
	}
	var stores []store
	err := errors.Join(f.Query(ctx, &volume, "volume", "show", diskName(disk)), f.Query(ctx, &stores, "store", "ls"))
	for _, m := range volume.Members {
		if !m.InSync && slices.Contains(stores, store{ID: m.Store}) {
			return true, err
		}
	}
	return false, err
}

func (r *spaceResult) table() string {
	return columns(func(w io.Writer) {
		fmt.Fprintf(w, "order\teffective\twritten\tshare\tlongest write\tlast write\ttarget ≥ %.0f %%\t\n", 100*r.Target)
		for _, o := range r.Orders {
			fmt.Fprintf(w, "%s\t%s\t%s\t%.1f %%\t%.0f ms\t%.0f ms\t%s\t\n", o.Order, ids.FormatSize(o.Effective), ids.FormatSize(o.Written),
				100*o.Share, o.LongestMs, o.LastMs, met(o.Share >= r.Target))
		}
	})
}
