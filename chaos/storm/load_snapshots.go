package storm

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
)

const (
	snapshotEvery = 3 * time.Second
	cloneOps      = 400
	growBytes     = 32 << 20
	growMost      = 8 // limit as a multiple of the minimum volume size
)

// snapshots takes snapshots of the volume under load. A snapshot's content is recorded in the
// history as a read of every block during the time it was taken.
type snapshots struct {
	*commands
	clients *clients
	seed    uint64
	round   int
	client  int // client number in the history
}

// run takes snapshots until ctx ends.
func (s *snapshots) run(ctx context.Context) error {
	rng := rand.New(rand.NewPCG(s.seed, uint64(2000+s.round)))
	for n := 1; linux.Sleep(ctx, snapshotEvery) == nil; n++ {
		if err := s.one(context.WithoutCancel(ctx), fmt.Sprintf("s%d-%d", s.round, n), rng); err != nil {
			return fmt.Errorf("snapshot %d: %w", n, err)
		}
	}
	return nil
}

func (s *snapshots) one(ctx context.Context, name string, rng *rand.Rand) error {
	full := ids.SnapshotName(s.r.volume(), name)
	h := s.clients.load.History()
	began := h.NowNs()
	var said string
	if _, err := s.asking(ctx, &said, "volume", "snapshot", "create", s.r.volume(), "--name", name); err != nil {
		return err
	}
	ended := h.NowNs()
	held, err := s.read(ctx, full, rng)
	if err != nil {
		return err
	}
	if h == s.clients.load.History() { // there was no power cut meanwhile
		for block, v := range held {
			h.Add(check.Op{Client: s.client, Kind: check.Read, Block: block, Value: v, InvokeNs: began, ReturnNs: ended})
		}
	}
	if err := s.clone(ctx, full, s.r.prefix+"clone-"+name, held, rng); err != nil {
		return err
	}
	if _, err := s.ask(ctx, "volume", "snapshot", "rm", full); err != nil {
		return err
	}
	return s.grow(ctx)
}

// read reads all blocks of a snapshot.
func (s *snapshots) read(ctx context.Context, name string, rng *rand.Rand) (map[uint64]check.Value, error) {
	uri, err := s.attach(ctx, name, rng)
	if err != nil {
		return nil, err
	}
	l := check.NewLoad(check.Config{Dial: check.NBD(uri, nil), Seed: s.seed, Base: areaBase, Blocks: areaBlocks})
	held, err := l.ReadAll(ctx)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	_, err = s.ask(ctx, "volume", "detach", name)
	return held, err
}

// clone clones the snapshot, checks the clone's content, writes to it, and removes it.
func (s *snapshots) clone(ctx context.Context, snapshot, name string, held map[uint64]check.Value, rng *rand.Rand) error {
	if _, err := s.ask(ctx, "volume", "clone", snapshot, name); err != nil {
		return err
	}
	uri, err := s.attach(ctx, name, rng)
	if err != nil {
		return err
	}
	l := check.NewLoad(check.Config{Dial: withoutTrim(check.NBD(uri, nil)), Seed: s.seed, Base: areaBase, Blocks: areaBlocks, Ops: cloneOps, Conns: 1, Depth: 4,
		FirstClient: s.client + 1})
	l.AfterPowerLoss(held)
	if _, err = l.ReadAll(ctx); err == nil {
		err = l.Run(ctx)
	}
	if err == nil {
		err = check.Linearizable(ctx, l.History())
	}
	if err != nil {
		return fmt.Errorf("clone %s: %w", name, err)
	}
	_, derr := s.ask(ctx, "volume", "detach", name)
	_, rerr := s.ask(ctx, "volume", "rm", name, "--now")
	return errors.Join(derr, rerr)
}

// withoutTrim writes zeros where the load would trim. The load expects zeros after a trim, which
// NBD does not guarantee: a clone shows its parent's blocks until it has a chunk of its own.
func withoutTrim(dial func(context.Context) (check.Device, error)) func(context.Context) (check.Device, error) {
	return func(ctx context.Context) (check.Device, error) {
		d, err := dial(ctx)
		return zeroing{d}, err
	}
}

type zeroing struct{ check.Device }

func (d zeroing) Trim(off, n int64) error { return d.WriteZeroes(off, n) }

// grow enlarges the volume while it is in use.
func (s *snapshots) grow(ctx context.Context) error {
	v, err := s.r.ShowVolume(ctx, s.r.volume())
	if err != nil || v.SizeBytes >= growMost*minVolume {
		return nil // try again next time
	}
	_, err = s.ask(ctx, "volume", "resize", s.r.volume(), "--size", fmt.Sprint(v.SizeBytes+growBytes))
	return err
}
