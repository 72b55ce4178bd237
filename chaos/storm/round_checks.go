// This file implements the stages of a round that follow its faults: recovery, checks and disk
// replacement.

package storm

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/traffic"
	"github.com/cairnstore/cairn/chaos/storm/report"
	"github.com/cairnstore/cairn/internal/linux"
)

// rest waits until every replica has resynced, and lets the load continue for a while.
func (p *play) rest(ctx context.Context) error {
	ctx, failed := context.WithCancelCause(ctx)
	defer failed(nil)
	p.clients.fail.Store(&failed)
	err := p.rig.heal(ctx)
	if err == nil {
		err = p.clients.calm(ctx, calmOps)
	}
	if err == nil {
		err = p.own.finish(ctx)
	}
	if err == nil && p.teller != nil {
		err = violates("P2", p.teller.end(ctx))
	}
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return err
}

// heal waits until every replica is in sync and, if their disks may have failed, every metadata node works.
func (r *rig) heal(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, healWait)
	defer cancel()
	var err error
	for _, name := range r.volumes() {
		if err == nil {
			err = r.WaitInSync(ctx, name)
		}
	}
	if err == nil && r.metasMayFail {
		err = r.awaitMetaNodes(ctx)
	}
	if err != nil {
		return broken{"P5", fmt.Errorf("service did not recover automatically: %w", err)}
	}
	return nil
}

// awaitMetaNodes waits until every metadata node works. Clients would not notice one that stays away.
func (r *rig) awaitMetaNodes(ctx context.Context) error {
	return r.Await(ctx, "all metadata nodes work", func(ctx context.Context) (bool, string, error) {
		nodes, err := r.MetaNodes(ctx)
		away := slices.ContainsFunc(nodes, func(n cluster.MetaNode) bool { return n.State != "leader" && n.State != "follower" })
		return !away, fmt.Sprintf("%+v", nodes), err
	})
}

// serveBy moves the volume to a host gracefully, while no client uses it. It retries, because a
// command can fail during a metadata leader change.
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

// judge reads every block through each host in turn, so that each local replica serves, and scrubs
// all stores. It checks that the clients' history is linearizable and that the cluster repaired
// nothing that no fault had damaged. It returns the blocks' content.
func (p *play) judge(ctx context.Context, logs logs) (held map[uint64]check.Value, err error) {
	if err := p.rig.heal(ctx); err != nil {
		return nil, err
	}
	hosts := p.rig.Names(fault.KindHost)
	var unlike error
	for i := range hosts {
		host := hosts[len(hosts)-1-i] // the first host comes last, and the volume stays there
		if err := p.rig.serveBy(ctx, host); err != nil {
			return nil, broken{"P5", fmt.Errorf("cannot move the volume to %s: %w", host, err)}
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
	if err := errors.Join(linearizable(ctx, p.clients.load.History()), unlike); err != nil {
		return nil, err
	}
	if err := p.rig.verify(ctx); err != nil {
		return nil, err
	}
	if err := logs.judge(p.x.Events); err != nil {
		return nil, err
	}
	replicas, err := p.rig.replicaHosts(ctx)
	if err != nil {
		return nil, err
	}
	if elsewhere := slices.DeleteFunc(replicas, func(host string) bool { return slices.Contains(hosts, host) }); len(elsewhere) > 0 {
		fmt.Fprintf(p.cfg.Talk, "the replica on %s was not read, so this round has not tested P5: add that host's machine to --machines\n", elsewhere[0])
		hosts = nil
	}
	if p.metDamage = logs.showDamage(); !p.metDamage && p.sc.Does(integrityFaults...) && linux.Sleep(ctx, damageLogWait) == nil {
		p.metDamage = logs.showDamage()
	}
	p.credit(len(hosts))
	return held, nil
}

// replicaHosts lists the hosts that have a replica of the volume.
func (r *rig) replicaHosts(ctx context.Context) (hosts []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, healWait)
	defer cancel()
	err = r.Await(ctx, "the volume's replicas are listed", func(ctx context.Context) (bool, string, error) {
		v, err := r.ShowVolume(ctx, r.volume())
		for _, m := range v.Members {
			hosts = append(hosts, m.Host)
		}
		return true, "", err
	})
	return hosts, err
}

// alike compares what two hosts returned while no writes were in progress. The history check alone
// would let them differ by a write that was never acknowledged.
func alike(a, b map[uint64]check.Value, hostA, hostB string) error {
	for block, v := range a {
		if b[block] != v {
			return broken{"P5", fmt.Errorf("replicas differ: block %d has %v on %s and %v on %s", block, v, hostA, b[block], hostB)}
		}
	}
	return nil
}

func linearizable(ctx context.Context, h *check.History) error {
	ctx, cancel := context.WithTimeout(ctx, judgeWait)
	defer cancel()
	return check.Linearizable(ctx, h)
}

// verify scrubs every store until it finds no damage. The volume's gateway repairs what a scrub
// finds.
func (r *rig) verify(ctx context.Context) error {
	if r.remote != nil {
		return nil // no disk faults were injected, and a scrub would affect the cluster's other users
	}
	ctx, cancel := context.WithTimeout(ctx, healWait)
	defer cancel()
	stores, err := r.Stores(ctx, "")
	if err != nil {
		return err
	}
	for _, s := range stores {
		err := r.Await(ctx, "store "+s.ID+" of "+s.Host+" is intact", func(ctx context.Context) (bool, string, error) {
			_, err := r.Cairn(ctx, "store", "verify", s.ID)
			return err == nil, "", err
		})
		if err != nil {
			return broken{"P6", err}
		}
	}
	return nil
}

// credit counts, for each guarantee, how often a successful round has tested it. hosts is the number on
// which the replicas were compared.
func (p *play) credit(hosts int) {
	count := func(counts func(do fault.Verb, who string) bool) (n int) {
		for _, e := range p.x.Events {
			if e.Note == "" && counts(fault.Verb(e.Do), e.Who) {
				n++
			}
		}
		return n
	}
	sum := func(verbs ...fault.Verb) int {
		return count(func(do fault.Verb, _ string) bool { return slices.Contains(verbs, do) })
	}
	withBlocks := append(p.involved, fault.All)
	crashes := count(func(do fault.Verb, who string) bool {
		return slices.Contains([]fault.Verb{fault.Kill, fault.Hold, fault.Lose, fault.Unplug}, do) && slices.Contains(withBlocks, who)
	})
	underLoad := count(func(do fault.Verb, who string) bool {
		return do != fault.Idle && (do != fault.Unplug || who != fault.All)
	}) - int(p.clients.lossesEnded.Load())
	add := func(id string, n int, by string) {
		if guarantee := p.rep.Guarantee(id); n > 0 {
			guarantee.Tested += n
			guarantee.By = by
		}
	}
	add("P1", traffic.Completed(p.clients.load), "operations checked for linearizability with porcupine")
	add("P2", p.clients.cuts, "power cuts of all replicas, with the flushed blocks checked after each")
	if p.cfg.Scenario.Encrypted {
		add("P10", p.looked, "replicas inspected on disk")
	}
	add("P3", crashes, "crashes and power cuts of hosts, with every block read afterwards")
	add("P4", sum(fault.Steal, fault.Move), "gateway changes under load")
	add("P4", int(p.probed.Load()), "epochs in which the protocol guarantees of stores and metadata were checked")
	add("P9", len(p.fleet), "VMs migrated, stopped and started, with no stray instance left on a host")
	add("P5", hosts, "hosts on which all test blocks were read and compared")
	if p.metDamage { // they may hit nothing that is ever read
		add("P6", sum(integrityFaults...), "disk corruptions and errors, with all stores scrubbed afterwards")
	}
	if _, fills := p.sc.Has("fill"); fills || p.rep.Fill != nil {
		add("P7", underLoad, "faults during which no client saw an error, other than for lack of space")
	} else {
		add("P7", underLoad, "faults during which no client saw an error")
	}
	if p.own != nil {
		add(ownGuarantee, p.x.Faults, "faults in rounds whose programs succeeded")
	}
	p.rep.PowerCuts += p.clients.cuts
	if p.teller != nil {
		add("P2", p.teller.restarts, "power cuts or losses of a guest's host, with all flushed data present afterwards")
		add("P9", p.teller.restarts, "restarts of a guest that lost its host, with no stray instance left on a host")
		p.teller.restarts = 0
		p.rep.Transactions = int(p.teller.acked.Load())
	}
	if p.command != nil {
		add("P8", int(p.command.done.Load()), "metadata changes and reads, retried on failure")
	}
}

// replaceCorruptDisks replaces the disks with injected corruption, which may be permanent.
func (s *storm) replaceCorruptDisks(ctx context.Context) error {
	for _, host := range s.rig.repair.take() {
		if _, err := s.rig.Break(ctx, fault.Action{Do: fault.Wipe}, host); err != nil {
			return fmt.Errorf("cannot replace the disks of %s: %w", host, err)
		}
		if err := s.rig.heal(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Sum summarises a run in one line.
func Sum(r *report.Report) string {
	lost := 0
	for _, x := range r.Rounds {
		lost += x.LostConns
	}
	request, outage := r.Longest()
	line := fmt.Sprintf("%d faults, %d requests completed, maximum latency %.1f s, %d connections lost", r.Faults, r.Operations, request/1000, lost)
	if outage > 0 {
		line += fmt.Sprintf(", longest outage %.1f s", outage/1000)
	}
	if r.Fill != nil {
		line += "; " + r.Fill.String()
	}
	return line + "; " + r.Coverage()
}
