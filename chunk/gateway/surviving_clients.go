// This file tells the clients that have outlived a volume's previous writer if writes that it
// acknowledged may be lost. A guest that keeps running does not replay its journal, so its next
// flush must fail.
//
// Such a client may come without its binding. So every connection counts as one until a flush has been
// answered or a new client is announced. If the writes may be lost, the flushes of those connections
// fail for as long as they stay open. A loss that a binding shows concerns only its client, until that restarts.

package gateway

import (
	"sync"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// survival says whether a client of a volume's previous writer may still be running.
type survival uint8

const (
	noClient survival = iota // the volume has not been opened, or was flushed for a shutdown
	noSurvivor
	// localSurvivor is a client of this host's previous process, which has left no record of it. It did not
	// outlive a reboot, so a power loss concerns it only if Config.StageLost says that there was none.
	localSurvivor
	runningSurvivor  // it runs on another machine, or this one has not rebooted
	affectedSurvivor // and an attach has found that its writes may be lost
)

// inherit notes a volume of the previous process, unless it has a client in this one already.
func (s *survivors) inherit(v *pb.Volume) {
	who := localSurvivor
	if lost, listed := s.inherited[v.Name]; lost {
		who = affectedSurvivor
	} else if listed || s.unreadable || v.Client != "" {
		who = runningSurvivor
	}
	s.swap(v.Name, noClient, who)
}

// NewClient announces that the next connections to a volume do not rely on writes from before its
// attach, unless their binding says so.
func (g *Gateway) NewClient(name string) {
	g.survivors.set(name, noSurvivor)
	if v, err := g.Volume(name); err == nil {
		v.untold.Store(false)
	}
	g.AwaitSaved()
}

// HasClients reports whether an NBD client or a vhost-user-blk device has a volume open.
func (g *Gateway) HasClients(name string) bool {
	return g.cfg.Users(name) > 0 || g.hasDevice(name)
}

func (g *Gateway) hasDevice(name string) bool { return g.cfg.HasDevice != nil && g.cfg.HasDevice(name) }

// noteAttach notes the clients that v takes over from old, its predecessor here or nil. They are affected
// by a loss or an origin's recovery since their epoch.
func (g *Gateway) noteAttach(old, v *Volume) {
	s := &g.survivors
	last, flushed := s.epochOf(v)
	v.flushed = flushed
	if old != nil && old.id == v.id && old.epoch+1 == v.epoch {
		s.swap(v.name, noSurvivor, runningSurvivor)
	}
	originChanged := last.Volume == v.id && last.Recovery < v.recoveries.latest.Load()
	if originChanged && s.of(v.name) > noSurvivor {
		s.raise(v.name, affectedSurvivor)
	} else if last.Epoch > 0 && last.Epoch < v.lossEpoch {
		s.swap(v.name, runningSurvivor, affectedSurvivor)
	}
	s.passTo(v)
	v.recordLostWrites()
}

// outlivedLoss, as a binding's RecoveredUnixNs, precedes every recovery. So the verdict stays with that client.
const outlivedLoss = -1

// historyFormat is the first state version at which a forced recovery makes ids.Binding.Check refuse a client.
const historyFormat = 9

// noteReturn notes a client that opens v with its last binding, however long it has been away. It reports
// whether that client is known to have outlived a loss.
func (v *Volume) noteReturn(was ids.Binding) (lost bool) {
	earlier, recovered := was.Epoch < v.epoch && was.Epoch != v.flushed, v.atAttach.RecoveredUnixNs
	if v.trusted && v.g.stateVersion.Load() < historyFormat { // nothing says whether it was forced
		recovered = v.recoveredAt
	}
	switch {
	case !was.Known():
	case was.RecoveredUnixNs < max(recovered, v.recoveries.latest.Load()), earlier && (was.Epoch < v.lossEpoch || v.noneIntact.Load()):
		return true
	case earlier: // the attach may yet find a loss
		v.g.survivors.raise(v.name, runningSurvivor)
		v.recordLostWrites()
	}
	return false
}

// checkClientInformed refuses a handover while a connected client has yet to learn of a loss, because the
// next host would not tell it.
func (v *Volume) checkClientInformed() error {
	if !v.untold.Load() && !v.lostWritesOf(v.g.survivors.of(v.name)) || !v.g.HasClients(v.name) {
		return nil
	}
	return status.Errorf(status.Held, "volume %s cannot move, because its client may rely on writes that were lost in a crash: restart the client or its VM first", v.name)
}

// recordLostWrites keeps what the attach has found, because the next one will find the replicas intact.
func (v *Volume) recordLostWrites() {
	if who := v.g.survivors.of(v.name); v.lostWritesOf(who) {
		v.g.survivors.swap(v.name, who, affectedSurvivor)
	}
}

// lostWritesOf reports whether such a client may rely on writes that are lost.
func (v *Volume) lostWritesOf(who survival) bool {
	stageLost := v.g.cfg.StageLost
	return who == affectedSurvivor ||
		v.noneIntact.Load() && (who == runningSurvivor || who == localSurvivor && stageLost != nil && stageLost())
}

// forSurvivor returns the target for a client that opens v. lost is the result of noteReturn.
func (x exports) forSurvivor(v *Volume, lost bool) volume.Target {
	if lost && x.reopens { // a device is the guest itself, and keeps its binding for the next one
		x.g.survivors.raise(v.name, affectedSurvivor)
	} else if !x.g.HasClients(v.name) { // beside other clients, it may be a mere reader
		v.untold.Store(lost)
	}
	x.g.survivors.raise(v.name, noSurvivor)
	x.g.survivors.passTo(v)
	recoveries, who := v.recoveries.count.Load(), x.g.survivors.of(v.name)
	if lost {
		who = affectedSurvivor
	}
	if who > noSurvivor || v.clone {
		return &survivorTarget{Volume: v, who: who, recoveries: recoveries, reopens: x.reopens}
	}
	return v
}

// survivorTarget is a volume as one connection of a possible survivor sees it. Any client of a clone may
// come to outlive its parent's recovery.
type survivorTarget struct {
	*Volume
	who        survival
	recoveries int32 // of the origins, when it connected
	reopens    bool  // see exports
	first      sync.Once
	wrote      sync.Once
}

// Submit implements volume.Target. Only the answer to a flush can be judged, because the volume may
// still be attaching.
func (t *survivorTarget) Submit(ops []*volume.Op) {
	for _, op := range ops {
		if t.who == affectedSurvivor && op.Kind != volume.OpRead {
			t.wrote.Do(func() { t.untold.Store(true) })
		}
		if client, ok := op.User.(volume.Completer); ok && (op.Kind == volume.OpFlush || op.FUA && op.Kind != volume.OpRead) {
			op.User = &survivorFlush{t, client}
		}
	}
	t.Volume.Submit(ops)
}

// lostWrites reports whether the client may rely on writes that are lost. The volume has served.
func (t *survivorTarget) lostWrites() bool {
	g, lost := t.g, t.lostWritesOf(t.who)
	retried := func() bool { return t.reopens || g.hasDevice(t.name) } // on a new target, which must fail too
	if t.who == affectedSurvivor {
		t.untold.Store(false)
	}
	if t.recoveries != t.Volume.recoveries.count.Load() {
		if !retried() {
			g.survivors.swap(t.name, affectedSurvivor, noSurvivor)
		}
		return true
	}
	if t.who <= noSurvivor {
		return false
	}
	t.first.Do(func() {
		if lost {
			g.log.Warn("failing a client's flushes, because acknowledged writes may have been lost in a crash: restart the client or its VM", "volume", t.name)
		}
		if !lost || !retried() {
			g.survivors.update(t.name, func(who survival) survival { return min(who, noSurvivor) })
			g.survivors.passTo(t.Volume)
		}
	})
	return lost
}

// survivorFlush stands between the engine and the client of one flush or FUA write.
type survivorFlush struct {
	target *survivorTarget
	client volume.Completer
}

// Complete implements volume.Completer.
func (f *survivorFlush) Complete(ds []volume.Done) {
	for i := range ds {
		if ds[i].Op.User = f.client; ds[i].Status == status.OK && f.target.lostWrites() {
			ds[i].Status = status.IO
		}
	}
	f.client.Complete(ds)
}
