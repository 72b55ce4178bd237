// This file contains the outages that test fencing of a frozen or dead gateway.

package outage

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/traffic"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/together"
)

const (
	frozenVolumes = 20
	frozenFor     = 30 * time.Second
	// successors is the first client number on the gateway that took over.
	successors = 1000
)

// takeover attaches a volume on host, even if it is attached elsewhere.
func (l *lab) takeover(ctx context.Context, name, host string) (uri string, err error) {
	out, err := l.Cairn(ctx, "volume", "attach", name, "--host", host, "--takeover")
	return strings.TrimSpace(out), err
}

// frozenGateway tests the single writer guarantee (P4). It freezes a gateway under load, attaches
// its volumes elsewhere, issues I/O there and on the old connections, and resumes the gateway.
func frozenGateway(ctx context.Context, l *lab) error {
	var vs []*frozen
	for i := range frozenVolumes {
		v := &frozen{lab: l, name: fmt.Sprintf("v%d", i)}
		var err error
		// Once it resumes, the old gateway is expected to return errors.
		cfg := check.Config{Conns: 1, Depth: 4, Rate: 100, Tolerate: func(error) bool { return true }}
		if v.old, v.uri, err = l.volume(ctx, v.name, 3, cfg); err != nil {
			return err
		}
		v.next = check.NewLoad(check.Config{Seed: l.cfg.Seed + uint64(i), Base: areaBase, Blocks: areaBlocks, Conns: 1, Depth: 4, Rate: 400, Ops: 400,
			History: v.old.History(), FirstClient: successors})
		vs = append(vs, v)
	}
	for round := range l.rounds {
		wrong := 0
		if err := together.Do(vs, func(v *frozen) error { return v.prepare(ctx, round > 0) }); err != nil {
			return err
		}
		if err := linux.Sleep(ctx, time.Second); err != nil {
			return err
		}
		paused := make(chan error, 1)
		go func() { paused <- l.Pause(gateway, frozenFor) }()
		err := together.Do(vs, func(v *frozen) error { return v.moveOn(ctx) })
		if err := errors.Join(err, <-paused); err != nil {
			return err
		}
		if err := together.Do(vs, func(v *frozen) error { return v.finish(ctx) }); err != nil {
			return err
		}
		for _, v := range vs {
			wrong += v.late
		}
		l.add(round, float64(wrong))
	}
	return nil
}

// frozen is one volume of a gateway that is stopped.
type frozen struct {
	*lab
	name string
	old  *check.Load // on the gateway that will be stopped
	next *check.Load // on the one that takes over; the same history
	uri  string

	idle  check.Device // an old connection that was idle until the takeover
	job   *traffic.Job // runs old
	since int64        // history's time when the takeover's attach returned
	asked int
	done  chan error
	late  int // operations that succeeded but must not have
}

// prepare puts the volume on the gateway again and begins the old load.
func (v *frozen) prepare(ctx context.Context, again bool) (err error) {
	if again {
		if err := v.Detach(ctx, v.name); err != nil {
			return err
		}
		if v.uri, err = v.Attach(ctx, v.name, gateway); err != nil {
			return err
		}
	}
	dial := check.NBD(v.uri, nil)
	v.old.SetDial(dial)
	if v.idle, err = dial(ctx); err != nil {
		return err
	}
	v.job = traffic.Start(ctx, v.old.Run)
	v.late = 0
	return nil
}

// moveOn takes the volume over while its gateway is frozen, uses it on the new host, and then
// issues I/O on the old connection.
func (v *frozen) moveOn(ctx context.Context) error {
	uri, err := v.takeover(ctx, v.name, "host-2")
	if err != nil {
		return err
	}
	v.since = v.old.History().NowNs()
	v.next.SetDial(check.NBD(uri, nil))
	if err := v.next.Run(ctx); err != nil {
		return err
	}
	const reads, writes = 64, 4
	v.done = make(chan error, reads+writes)
	v.asked = reads + writes
	for b := range int64(reads) {
		go func() {
			_, err := v.idle.ReadAt(make([]byte, check.BlockBytes), areaBase+b*check.BlockBytes)
			v.done <- err
		}()
	}
	for b := range int64(writes) {
		go func() {
			// No load writes these bytes, so a later read would report them as torn.
			p := []byte(strings.Repeat("late write ", check.BlockBytes/11+1))[:check.BlockBytes]
			_, err := v.idle.WriteAt(p, areaBase+b*check.BlockBytes)
			v.done <- err
		}()
	}
	return nil
}

// finish counts the operations that the resumed gateway completed, and checks whether any write was
// applied.
func (v *frozen) finish(ctx context.Context) error {
	for range v.asked {
		if <-v.done == nil {
			v.late++
		}
	}
	if err := v.idle.Close(); err != nil && !errors.Is(err, check.ErrDisconnected) {
		return err
	}
	// The old load cannot reconnect; the outcome of its pending operations is unknown.
	if err := v.job.Stop(); err != nil && !strings.Contains(err.Error(), "cannot reconnect to the disk") {
		return err
	}
	if err := v.next.Run(ctx); err != nil {
		return err
	}
	if _, err := v.next.ReadAll(ctx); err != nil {
		return err
	}
	v.late += lateAnswers(v.old.History().Ops(), v.since)
	return nil
}

// lateAnswers counts two kinds of violation: operations issued to the old gateway after sinceNs
// that succeeded, and writes of the old gateway that were applied late, that is, first seen after
// the new gateway's clients had seen another value in that block.
func lateAnswers(ops []check.Op, sinceNs int64) int {
	late := 0
	other := map[uint64]int64{} // by block: when the new gateway first completed an operation there
	for _, op := range ops {
		isOld := op.Client < successors
		switch {
		case op.InvokeNs < sinceNs || op.Unknown || op.Kind == check.Flush:
		case isOld:
			late++
		default:
			if _, ok := other[op.Block]; !ok || op.ReturnNs < other[op.Block] {
				other[op.Block] = op.ReturnNs
			}
		}
	}
	first := map[uint64]check.Value{} // by block: the value of that operation
	for _, op := range ops {
		if at, ok := other[op.Block]; ok && op.Client >= successors && !op.Unknown && op.Kind != check.Flush && op.ReturnNs == at {
			first[op.Block] = op.Value
		}
	}
	for _, op := range ops {
		isOldValue := op.Value != 0 && int(uint64(op.Value)>>check.ValueClientShift) < successors
		if op.Kind == check.Read && !op.Unknown && isOldValue && op.Client >= successors && op.InvokeNs >= sinceNs &&
			op.InvokeNs > other[op.Block] && op.Value != first[op.Block] {
			late++
		}
	}
	return late
}

// deadGateway tests crash consistency (P3). It kills a gateway with many operations in flight and
// attaches the volume on two other hosts in turn. Both must read the same data.
func deadGateway(ctx context.Context, l *lab) error {
	load, _, err := l.volume(ctx, volumeName, 3, check.Config{Conns: 1, Depth: 64, Rate: 1 << 20})
	if err != nil {
		return err
	}
	at := 0
	for round := range l.rounds {
		if err := l.settle(ctx, volumeName); err != nil {
			return err
		}
		hosts := l.hosts()
		old, next, third := hosts[at%3], hosts[(at+1)%3], hosts[(at+2)%3]
		at += 2
		l.begin(ctx, load)
		if err := cluster.Poll(ctx, time.Millisecond, settleMaxFor, "60 operations are in flight", func() (bool, error) { return load.Waiting() >= 60, l.alive() }); err != nil {
			return err
		}
		// Stop the clients: the restarted gateway would serve them until the takeover.
		if err := errors.Join(l.Kill(old), l.stop()); err != nil {
			return err
		}
		uri, err := l.takeover(ctx, volumeName, next)
		if err != nil {
			return err
		}
		load.SetDial(check.NBD(uri, nil))
		before, err := load.ReadAll(ctx)
		if err != nil {
			return err
		}
		if err := l.Detach(ctx, volumeName); err != nil {
			return err
		}
		if uri, err = l.Attach(ctx, volumeName, third); err != nil {
			return err
		}
		load.SetDial(check.NBD(uri, nil))
		after, err := load.ReadAll(ctx)
		if err != nil {
			return err
		}
		flips := 0
		for register, v := range before {
			if after[register] != v {
				flips++
			}
		}
		l.add(round, float64(flips))
	}
	return nil
}
