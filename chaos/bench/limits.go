package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
)

// This benchmark measures volumes at their limits: reads through the most snapshots, and the export
// of a large volume that is almost empty.

const (
	defaultSnapshots = 512
	// changedShare is the share of a volume's blocks that is overwritten before each snapshot, one by
	// one at random. That is the worst case: every layer has blocks in every chunk, and neighbouring
	// blocks are in different layers.
	changedShare = 1024

	sparseBytes    = 1 << 40
	sparseData     = 1 << 20
	exportTargetMs = 5000
)

// deepJobs are the loads that a volume with snapshots must serve almost as fast as one without.
var deepJobs = []job{
	{name: "4k random read, depth 32", rw: "randread", block: "4k", depth: 32, target: 0.8},
	{name: "4k random read, depth 1", rw: "randread", block: "4k", depth: 1, target: 0.8},
}

// firstRead reads every block once. After a snapshot, the first read of a block may have to fetch an
// index page, which later reads do not. Without this pass, the timed rounds would measure a mixture
// of both that depends on their length.
var firstRead = job{name: "4k first read of each block", rw: "read", block: "4k", depth: 32}

// LimitsConfig holds the options of RunLimits.
type LimitsConfig struct {
	Config
	Snapshots int // (512)
}

// LimitsResult is what `cairn bench limits -o json` prints.
type LimitsResult struct {
	First  TwinResult   `json:"firstReads"`  // local, before the others
	Local  TwinsResult  `json:"localReads"`  // the host that serves the volume has a replica
	Remote TwinsResult  `json:"remoteReads"` // it has none
	Export SparseExport `json:"sparseExport"`
}

// SparseExport is how long it takes to export a large volume that is almost empty.
type SparseExport struct {
	SizeBytes     uint64    `json:"sizeBytes"`
	DataBytes     uint64    `json:"dataBytes"`
	EachMs        []float64 `json:"eachMs"`
	TargetBelowMs float64   `json:"targetBelowMs"` // of every round
	Met           bool      `json:"met"`
}

// volumeSide is one volume of a cluster that other sides share.
type volumeSide struct {
	*cluster.Cluster
	name, uri string
}

func (s *volumeSide) label() string        { return s.name }
func (s *volumeSide) engine(int) []string  { return nbdEngine(s.uri) }
func (s *volumeSide) pids() ([]int, error) { return s.Pids() }
func (s *volumeSide) close() error         { return nil }

// RunLimits compares reads of a volume that has many snapshots with reads of one that has none,
// and times a sparse export.
func RunLimits(ctx context.Context, cfg LimitsConfig) error {
	if err := cfg.defaults("fio"); err != nil {
		return err
	}
	cfg.Snapshots = cmp.Or(cfg.Snapshots, defaultSnapshots)
	b := &bench{cfg: cfg.Config}
	return cfg.within(ctx, func(dir string) (_ result, err error) {
		r := &LimitsResult{}
		if err := b.sparseExport(ctx, filepath.Join(dir, "sparse"), &r.Export); err != nil {
			return nil, err
		}
		return r, b.deepReads(ctx, filepath.Join(dir, "deep"), cfg.Snapshots, r)
	})
}

// deepReads uses one host for the stores and attaches the volumes first there and then on another.
// Reads use only one replica anyway.
func (b *bench) deepReads(ctx context.Context, dir string, snapshots int, r *LimitsResult) (err error) {
	c, err := cluster.Start(ctx, cluster.Config{Bin: b.cfg.Bin, Dir: dir, Hosts: 2, Args: []string{"--meta-nodes", "1"}})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	deep, flat := &volumeSide{Cluster: c, name: "deep"}, &volumeSide{Cluster: c, name: "flat"}
	if err := retireStoreOf(ctx, c, victimHost); err != nil {
		return err
	}
	if err := b.overwrite(ctx, deep, snapshots, snapshots); err != nil {
		return err
	}
	if err := b.overwrite(ctx, flat, snapshots, 0); err != nil {
		return err
	}
	if r.First, err = b.readOnce(ctx, deep, flat); err != nil {
		return err
	}
	own := fmt.Sprintf("%d snapshots", snapshots)
	if err := b.turns(ctx, []side{deep, flat}, deepJobs); err != nil {
		return err
	}
	r.Local = b.twinsResult(own, "none, read locally", deepJobs)
	for _, s := range []*volumeSide{deep, flat} {
		if err := c.Detach(ctx, s.name); err != nil {
			return err
		}
		if s.uri, err = c.Attach(ctx, s.name, victimHost); err != nil {
			return err
		}
	}
	if err := b.turns(ctx, []side{deep, flat}, deepJobs); err != nil {
		return err
	}
	r.Remote = b.twinsResult(own, "none, read from another host", deepJobs)
	r.Local.Replicas, r.Remote.Replicas = 1, 1
	return nil
}

// readOnce compares the first reads of two volumes.
func (b *bench) readOnce(ctx context.Context, own, other side) (r TwinResult, err error) {
	b.cfg.talk("%s", firstRead.name)
	var samples [2]sample
	for i, s := range []side{own, other} {
		if err := b.settle(); err != nil {
			return r, err
		}
		if samples[i], err = runFio(ctx, firstRead, s, b.cfg.SizeBytes, 0); err != nil {
			return r, fmt.Errorf("%s: %w", s.label(), err)
		}
	}
	return firstRead.compare(samples[:1], samples[1:]), nil
}

// retireStoreOf keeps all replicas off a host.
func retireStoreOf(ctx context.Context, c *cluster.Cluster, host string) error {
	var stores []struct{ ID, Host string }
	err := c.Query(ctx, &stores, "store", "ls")
	for _, s := range stores {
		if s.Host == host {
			_, err = c.Cairn(ctx, "store", "retire", s.ID)
			return err
		}
	}
	return cmp.Or(err, fmt.Errorf("host %s has no store", host))
}

// overwrite creates and fills a volume, and then changes it in rounds. The first rounds each begin
// with a snapshot.
func (b *bench) overwrite(ctx context.Context, s *volumeSide, rounds, snapshots int) (err error) {
	if err := s.CreateVolume(ctx, s.name, b.cfg.SizeBytes, 1); err != nil {
		return err
	}
	if s.uri, err = s.Attach(ctx, s.name, gatewayHost); err != nil {
		return err
	}
	if err := b.fill(ctx, []side{s}, nil); err != nil {
		return err
	}
	b.cfg.talk("overwriting %s, with %d snapshots", s.name, snapshots)
	dev, err := nbdclient.Dial(ctx, s.uri, nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dev.Close()) }()
	blocks := int64(b.cfg.SizeBytes / ids.BlockSize)
	rng, data := rand.New(rand.NewPCG(1, 1)), slices.Repeat([]byte{1}, ids.BlockSize)
	for i := range rounds {
		if i < snapshots {
			if i%64 == 0 {
				b.cfg.talk("  snapshot %d", i+1)
			}
			if _, err := s.Cairn(ctx, "snapshot", "create", fmt.Sprintf("%s@s%d", s.name, i)); err != nil {
				return err
			}
		}
		offsets := make([]int64, max(1, blocks/changedShare))
		for k := range offsets {
			offsets[k] = rng.Int64N(blocks) * ids.BlockSize
		}
		if err := inParts(snapFillDepth, len(offsets), 1, func(k, _ int) error {
			_, err := dev.WriteAt(data, offsets[k])
			return err
		}); err != nil {
			return err
		}
	}
	return dev.Flush()
}

func (b *bench) sparseExport(ctx context.Context, dir string, r *SparseExport) (err error) {
	c, err := cluster.Start(ctx, cluster.Config{Bin: b.cfg.Bin, Dir: dir, Hosts: 1, Args: []string{"--store-size", fmt.Sprint(uint64(2 * sparseBytes))}})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	if err := c.CreateVolume(ctx, volumeName, sparseBytes, 1); err != nil {
		return err
	}
	uri, err := c.Attach(ctx, volumeName, gatewayHost)
	if err != nil {
		return err
	}
	dev, err := nbdclient.Dial(ctx, uri, nil)
	if err != nil {
		return err
	}
	_, err = dev.WriteAt(slices.Repeat([]byte{1}, sparseData), sparseBytes/2)
	if err = errors.Join(err, dev.Flush(), dev.Close(), c.Detach(ctx, volumeName)); err != nil {
		return err
	}
	*r = SparseExport{SizeBytes: sparseBytes, DataBytes: sparseData, TargetBelowMs: exportTargetMs}
	for round := range b.cfg.Rounds {
		b.cfg.talk("round %d of %d: export", round+1, b.cfg.Rounds)
		image, began := filepath.Join(dir, "image.raw"), time.Now()
		if _, err := c.Cairn(ctx, "volume", "export", volumeName, image); err != nil {
			return err
		}
		r.EachMs = append(r.EachMs, inMs(time.Since(began)))
		if err := os.Remove(image); err != nil {
			return err
		}
	}
	r.Met = slices.Max(r.EachMs) < exportTargetMs
	return nil
}

func (r *LimitsResult) table() string {
	x := r.Export
	first := fmt.Sprintf("%s, in sequence, depth %d: %.2f × the baseline; no target\n\n", firstRead.name, firstRead.depth, r.First.Ratio)
	return first + r.Local.table() + "\n" + r.Remote.table() + fmt.Sprintf("\nexport of a volume of %s that holds %s: %s ms; target < %.0f ms: %s\n",
		ids.FormatSize(x.SizeBytes), ids.FormatSize(x.DataBytes), list(x.EachMs), x.TargetBelowMs, met(x.Met))
}
