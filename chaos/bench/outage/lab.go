// This file provides the cluster, load and round structure that all outages share.

package outage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/traffic"
	"github.com/cairnstore/cairn/internal/linux"
)

const (
	volumeName  = "v"
	volumeBytes = 4 << 30
	gateway     = "host-1"

	areaBase   = 60 << 20 // the area spans two chunks
	areaBlocks = 2048

	calmFor      = 300 * time.Millisecond // between two outages
	settleMaxFor = 2 * time.Minute
	judgeMaxFor  = 5 * time.Minute
)

// lab is a cluster with a volume, the load on it, and the figures so far.
type lab struct {
	*cluster.Cluster
	cfg     Config
	name    string
	rounds  int
	figures []float64
	loads   []*check.Load

	requests atomic.Int64 // of the simple clients (guest.go)

	running *traffic.Job // the current load; nil: none runs
}

func newLab(ctx context.Context, cfg Config, name string, rounds int) (*lab, error) {
	hosts := 0 // the default
	if name == twoHostsName {
		hosts = twoHostsOf
	}
	c, err := cluster.Start(ctx, cluster.Config{Bin: cfg.Bin, Hosts: hosts, SickDisks: slices.Contains(needRules, name)})
	return &lab{Cluster: c, cfg: cfg, name: name, rounds: rounds}, err
}

func (l *lab) close() error { return errors.Join(l.stop(), l.Close()) }

// talk reports progress.
func (l *lab) talk(round int, format string, args ...any) {
	fmt.Fprintf(l.cfg.Talk, "%s %d of %d: %s\n", l.name, round+1, l.rounds, fmt.Sprintf(format, args...))
}

// add records a round's result.
func (l *lab) add(round int, figure float64) {
	l.figures = append(l.figures, figure)
	l.talk(round, "%.4g", figure)
}

func (l *lab) addMs(round int, d time.Duration) { l.add(round, float64(d.Microseconds())/1000) }

// volume creates and attaches a volume, and prepares the load that cfg
// describes for it.
func (l *lab) volume(ctx context.Context, name string, replicas int, cfg check.Config) (load *check.Load, uri string, err error) {
	if err := l.CreateVolume(ctx, name, volumeBytes, replicas); err != nil {
		return nil, "", err
	}
	if uri, err = l.Attach(ctx, name, gateway); err != nil {
		return nil, "", err
	}
	cfg.Dial, cfg.Seed, cfg.Base, cfg.Blocks = check.NBD(uri, nil), l.cfg.Seed+uint64(len(l.loads)), areaBase, areaBlocks
	load = check.NewLoad(cfg)
	l.loads = append(l.loads, load)
	return load, uri, touch(ctx, uri)
}

// touch writes a block before the area: a volume has no replicas before it has
// a chunk.
func touch(ctx context.Context, uri string) error {
	return connected(ctx, uri, func(dev check.Device) error {
		_, err := dev.WriteAt(make([]byte, check.BlockBytes), areaBase-check.BlockBytes)
		return err
	})
}

// steady returns the load for measuring stalls. It is heavy enough to see a stall, and light enough
// that queueing does not look like one.
func steady() check.Config { return check.Config{Conns: 2, Depth: 4, Rate: 2000} }

// begin runs the load until l.stop.
func (l *lab) begin(ctx context.Context, load *check.Load) { l.running = traffic.Start(ctx, load.Run) }

// stop ends the load, if one runs.
func (l *lab) stop() error {
	err := l.running.Stop()
	l.running = nil
	return err
}

// alive returns an error if the load has stopped on its own.
func (l *lab) alive() error {
	err := l.running.Alive()
	if err != nil {
		l.running = nil
	}
	return err
}

// settle waits until all replicas of the volume are in sync and some time of
// undisturbed load has passed.
func (l *lab) settle(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, settleMaxFor)
	defer cancel()
	if err := l.WaitInSync(ctx, name); err != nil {
		return errors.Join(err, l.alive())
	}
	return errors.Join(linux.Sleep(ctx, calmFor), l.alive())
}

// eachRound starts a load and runs the outages. It waits until all replicas are in sync before each
// outage and after the last.
func (l *lab) eachRound(ctx context.Context, outage func(round int, load *check.Load) error) error {
	load, _, err := l.volume(ctx, volumeName, 3, steady())
	if err != nil {
		return err
	}
	l.begin(ctx, load)
	for round := range l.rounds {
		if err := l.settle(ctx, volumeName); err != nil {
			return err
		}
		if err := outage(round, load); err != nil {
			return err
		}
	}
	if err := l.settle(ctx, volumeName); err != nil {
		return err
	}
	return l.stop()
}

// stalls repeats the outage under one load, and records the highest latency from its start until
// all replicas are in sync again.
func (l *lab) stalls(ctx context.Context, outage func(round int) error) error {
	return l.eachRound(ctx, func(round int, load *check.Load) error {
		from := load.History().NowNs()
		if err := outage(round); err != nil {
			return err
		}
		err := l.settle(ctx, volumeName)
		l.addMs(round, load.History().Longest(from, load.History().NowNs()))
		return err
	})
}

// reboot gives nodes a boot ID that they have not had, from their next start on.
func (l *lab) reboot(round int, names ...string) error {
	return l.SetBootID(fmt.Sprintf("00000000-0000-4000-8000-%012d", round), names...)
}

// hosts returns all hosts' names. The first is the gateway's.
func (l *lab) hosts() []string { return l.Names(fault.KindHost) }

// victim returns a host other than the gateway's, a different one each round.
func (l *lab) victim(round int) string {
	hosts := l.hosts()
	return hosts[1+round%(len(hosts)-1)]
}

// account summarises the loads' operations.
func (l *lab) account() string {
	answered, unknown, lost := int(l.requests.Load()), 0, 0
	for _, load := range l.loads {
		st := load.Stats()
		lost += st.Reconnects
		for _, k := range st.Kinds {
			answered, unknown = answered+k.Count, unknown+k.Unknown
		}
	}
	return fmt.Sprintf("%d completed, 0 errors, %d interrupted by %d lost connections", answered, unknown, lost)
}

// judge checks that the clients' histories are linearizable.
func (l *lab) judge(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, judgeMaxFor)
	defer cancel()
	for _, load := range l.loads {
		if err := check.Linearizable(ctx, load.History()); err != nil {
			return err
		}
	}
	return nil
}
