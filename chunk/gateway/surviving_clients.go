// This file tells the clients that have outlived a volume's previous writer if writes that it
// acknowledged may be lost. A guest that keeps running does not replay its journal, so its next
// flush must fail.
//
// NBD does not show whether a connection belongs to such a client. So every connection counts as one
// until a flush has been answered or a new client is announced. If the writes may be lost, the
// flushes of those connections fail for as long as they stay open.

package gateway

import (
	"sync"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// survival says whether a client of a volume's previous writer may still be running.
type survival uint8

const (
	noSurvivor survival = iota
	// localSurvivor is a client of this host's previous process. It did not outlive a reboot, so a
	// power loss concerns it only if Config.StageLost says that there was none.
	localSurvivor
	externalSurvivor // it runs on another machine
)

// survivors holds a survival by volume name, until the volume is detached.
type survivors struct{ byName sync.Map }

func (s *survivors) of(name string) survival {
	value, _ := s.byName.Load(name)
	who, _ := value.(survival)
	return who
}

// inherit notes a volume of the previous process, unless it has a client in this one already.
func (s *survivors) inherit(v *pb.Volume) {
	who := localSurvivor
	if v.Client != "" {
		who = externalSurvivor
	}
	s.byName.LoadOrStore(v.Name, who)
}

// NewClient announces that the next connections to a volume do not rely on writes from before its
// attach.
func (g *Gateway) NewClient(name string) { g.survivors.byName.Store(name, noSurvivor) }

// forSurvivor returns the target for a client that opens v.
func (x exports) forSurvivor(v *Volume) volume.Target {
	if who := x.g.survivors.of(v.name); who != noSurvivor {
		return &survivorTarget{Volume: v, who: who, reopens: x.reopens}
	}
	return v
}

// survivorTarget is a volume as one connection of a possible survivor sees it.
type survivorTarget struct {
	*Volume
	who     survival
	reopens bool // see exports
	first   sync.Once
}

// Submit implements volume.Target. Only the answer to a flush can be judged, because the volume may
// still be attaching.
func (t *survivorTarget) Submit(ops []*volume.Op) {
	for _, op := range ops {
		if client, ok := op.User.(volume.Completer); ok && (op.Kind == volume.OpFlush || op.FUA && op.Kind != volume.OpRead) {
			op.User = &survivorFlush{t, client}
		}
	}
	t.Volume.Submit(ops)
}

// lostWrites reports whether the client may rely on writes that are lost. The volume has served.
func (t *survivorTarget) lostWrites() bool {
	t.mu.Lock()
	lost := t.engine.MayHaveLostWrites()
	t.mu.Unlock()
	g := t.g
	lost = lost && (t.who == externalSurvivor || g.cfg.StageLost != nil && g.cfg.StageLost())
	t.first.Do(func() {
		if lost {
			g.log.Warn("failing a client's flushes, because acknowledged writes may have been lost in a crash: restart the client or its VM", "volume", t.name)
		}
		if !lost || !t.reopens {
			g.survivors.byName.CompareAndSwap(t.name, t.who, noSurvivor)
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
