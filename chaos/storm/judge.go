package storm

import (
	"cmp"
	"context"
	"fmt"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/report"
)

// rest waits until every copy has caught up, and lets the load go on for a while.
func (p *play) rest(ctx context.Context) error {
	ctx, failed := context.WithCancelCause(ctx)
	defer failed(nil)
	p.clients.fail.Store(&failed)
	err := p.rig.heal(ctx)
	if err == nil {
		err = p.clients.calm(ctx, calmOps)
	}
	if err == nil && p.teller != nil {
		if err = p.teller.end(ctx); err != nil {
			err = broken{"P2", err}
		}
	}
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return err
}

// heal waits until every copy is in sync.
func (r *rig) heal(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, healWait)
	defer cancel()
	if err := r.WaitInSync(ctx, r.volume()); err != nil {
		return broken{"P5", fmt.Errorf("service does not return by itself: %w", err)}
	}
	return nil
}

// serveBy moves the volume to a host in order, while no client uses it. A command that meets
// a change of the metadata's leader fails, and is given again.
func (r *rig) serveBy(ctx context.Context, host string) error {
	ctx, cancel := context.WithTimeout(ctx, healWait)
	defer cancel()
	return r.Await(ctx, "the volume is on "+host, func(ctx context.Context) (bool, string, error) {
		v, err := r.ShowVolume(ctx, r.volume())
		if err == nil && v.Holder != "" && v.Holder != host {
			err = r.Detach(ctx, r.volume())
		}
		if err == nil {
			err = r.give(ctx, host)
		}
		return err == nil && r.place().host == host, r.place().host, err
	})
}

// judge reads every block on each host in turn, where the local copy serves, verifies all
// stores, and checks that everything the clients saw could have happened on one disk, and that
// nothing was mended that no fault has broken. It returns what the blocks hold.
func (p *play) judge(ctx context.Context, logs logs) (held map[uint64]check.Value, err error) {
	if err := p.rig.heal(ctx); err != nil {
		return nil, err
	}
	hosts := p.rig.Names(fault.KindHost)
	var unlike error
	for i := range hosts {
		host := hosts[len(hosts)-1-i] // the first one last: it stays there
		if err := p.rig.serveBy(ctx, host); err != nil {
			return nil, broken{"P5", fmt.Errorf("the volume cannot be moved to %s: %w", host, err)}
		}
		before := held
		if held, err = p.clients.load.ReadAll(ctx); err != nil {
			return nil, clientError{fmt.Errorf("read everything on %s: %w", host, err)}
		}
		if err := p.readCold(ctx, host); err != nil {
			return nil, err
		}
		if i > 0 && unlike == nil {
			unlike = alike(before, held, hosts[len(hosts)-i], host)
		}
	}
	if err := cmp.Or(linearizable(ctx, p.clients.load.History()), unlike); err != nil {
		return nil, err
	}
	if err := p.rig.verify(ctx); err != nil {
		return nil, err
	}
	if err := logs.judge(p.x.Events); err != nil {
		return nil, err
	}
	p.credit(len(hosts))
	return held, nil
}

// alike compares what two hosts have read while nobody wrote. A history alone allows them to
// differ by a write that was never answered.
func alike(a, b map[uint64]check.Value, hostA, hostB string) error {
	for block, v := range a {
		if b[block] != v {
			return broken{"P5", fmt.Errorf("copies differ: block %d has %v on %s and %v on %s", block, v, hostA, b[block], hostB)}
		}
	}
	return nil
}

func linearizable(ctx context.Context, h *check.History) error {
	ctx, cancel := context.WithTimeout(ctx, judgeWait)
	defer cancel()
	return check.Linearizable(ctx, h)
}

// verify has every store read all that it holds, until nothing bad is left: what is found
// is repaired by the volume's gateway.
func (r *rig) verify(ctx context.Context) error {
	if r.far != nil {
		return nil // no disk was broken, and the cluster's other users would feel it
	}
	ctx, cancel := context.WithTimeout(ctx, healWait)
	defer cancel()
	stores, err := r.stores(ctx, "")
	if err != nil {
		return err
	}
	for _, s := range stores {
		err := r.Await(ctx, "store "+s.ID+" of "+s.Host+" is whole", func(ctx context.Context) (bool, string, error) {
			_, err := r.Cairn(ctx, "store", "verify", s.ID)
			return err == nil, "", err
		})
		if err != nil {
			return broken{"P6", err}
		}
	}
	return nil
}

// credit counts what the round has put to the test, now that all of it held.
func (p *play) credit(hosts int) {
	did := map[fault.Verb]int{}
	for _, e := range p.x.Events {
		if e.Note == "" {
			did[fault.Verb(e.Do)]++
		}
	}
	sum := func(verbs ...fault.Verb) (n int) {
		for _, v := range verbs {
			n += did[v]
		}
		return n
	}
	add := func(id string, n int, by string) {
		if guarantee := p.rep.Guarantee(id); n > 0 {
			guarantee.Tested += n
			guarantee.By = by
		}
	}
	add("P1", p.clients.answered(), "operations in one order, by porcupine")
	add("P2", p.clients.cuts, "power cuts of all copies; flushed blocks looked at after each")
	if p.cfg.Scenario.Encrypted {
		add("P10", p.looked, "copies whose disks were looked at")
	}
	add("P3", sum(fault.Kill, fault.Hold, fault.Lose, fault.Unplug), "crashes and power cuts; every block read since")
	add("P4", sum(fault.Steal, fault.Move), "changes of the gateway under load")
	add("P4", int(p.probed.Load()), "epochs in which stores and metadata were held to their word")
	add("P9", len(p.fleet), "VMs that were moved, stopped and started; no machine stayed where it did not belong")
	add("P5", hosts, "copies read from end to end, and compared")
	add("P6", sum(fault.Flip, fault.Forget, fault.Misplace, fault.Fail), "disks that lied or failed; all stores verified since")
	if _, fills := p.sc.Has("fill"); fills || p.rep.Fill != nil {
		add("P7", p.x.Faults, "faults under which no client saw an error, other than for lack of space")
	} else {
		add("P7", p.x.Faults, "faults under which no client saw an error")
	}
	p.rep.PowerCuts += p.clients.cuts
	if p.teller != nil {
		add("P2", p.teller.restarts, "losses of power or of a guest's host; all that was flushed was there")
		add("P9", p.teller.restarts, "starts of a guest that had lost its host; its file systems and databases whole after each")
		p.teller.restarts = 0
		p.rep.Transactions = int(p.teller.acked.Load())
	}
	if p.command != nil {
		add("P8", int(p.command.done.Load()), "changes and reads of metadata, repeated when they failed")
	}
}

// mend replaces the disks that lied: some of what they hold is wrong for good.
func (s *storm) mend(ctx context.Context) error {
	for _, host := range s.rig.repair.take() {
		if err := s.rig.wipe(ctx, host); err != nil {
			return fmt.Errorf("the disks of %s cannot be replaced: %w", host, err)
		}
		if err := s.rig.heal(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Sum is the run in one line.
func Sum(r *report.Report) string {
	lost := 0
	for _, x := range r.Rounds {
		lost += x.LostConns
	}
	request, outage := r.Longest()
	line := fmt.Sprintf("%d faults, %d requests answered, the slowest after %.1f s, %d connections lost", r.Faults, r.Operations, request/1000, lost)
	if outage > 0 {
		line += fmt.Sprintf(", longest outage %.1f s", outage/1000)
	}
	if r.Fill != nil {
		line += "; " + r.Fill.String()
	}
	return line + "; " + r.Coverage()
}
