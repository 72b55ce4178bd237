package volume

import (
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

// twoReplicas returns a volume with two replicas and a few blocks written, flushed or not.
func twoReplicas(t *testing.T, seed uint64) *world {
	w := newWorld(t, seed)
	w.addStores(2)
	w.serving()
	for b := range uint64(4) {
		w.write(b, byte(10+b))
		w.until("written", w.idle)
	}
	return w
}

// silent cuts a machine's power without notice, losing its unflushed writes. Only a new connection
// reveals that.
func (w *world) silent(i int) {
	w.hang(i)
	w.stores[i].loseVolatile(func() bool { return w.rng.IntN(2) == 0 })
}

// back restarts a machine after silent.
func (w *world) back(i int) {
	s := w.stores[i]
	s.hung, s.held = false, nil // the requests sent to it are lost
	w.step(&Down{i, s.gen, "no byte after a ping"})
	w.connect(i)
}

// Hazard: the last good replica is excluded for a minor fault, while the other has lost power but
// looks healthy because it has no request outstanding. Whichever returns first, every acknowledged
// write must be there, without operator help.
//
// Safeguard: mayPropose.
func TestExclusionKeepsLastGoodReplica(t *testing.T) {
	for seed := range uint64(100) {
		w := twoReplicas(t, seed)
		w.until("idle links", func() bool { return w.e.replicas[0].busy == 0 && !w.e.flush.running })
		dead, kept := int(seed%2), int(1-seed%2)
		w.silent(dead)
		w.fall(kept) // its process ends
		w.settleFor(w.e.cfg.Stall / 2)
		if len(w.metas) != 0 {
			w.fail("the last good copy was excluded: %v", w.metas)
		}
		if seed%4 < 2 {
			w.back(dead)
			w.settleFor(w.e.cfg.Stall)
			w.fall(kept)
		} else {
			w.fall(kept)
			w.settleFor(w.e.cfg.Stall)
			w.back(dead)
		}
		w.until("in sync", w.allInSync)
		for b := range uint64(4) {
			w.must(b, byte(10+b))
		}
		w.same()
	}
}

// The same hazard during an attach: the sealed member is pinged again before the unreachable one is
// excluded.
//
// Safeguard: confirmAlive.
func TestAttachKeepsLastGoodReplica(t *testing.T) {
	for seed := range uint64(100) {
		w := twoReplicas(t, seed)
		dead, kept := int(seed%2), int(1-seed%2)
		w.stores[kept].hung = true // it is slow to reply to the seal
		w.attach()
		w.until("one is sealed", func() bool { return w.e.replicas[dead].sealed })
		w.silent(dead)
		w.settleFor(w.e.cfg.SealWait + w.e.cfg.Stall/4)
		if len(w.metas) != 0 {
			w.fail("the last good copy was excluded: %v", w.metas)
		}
		w.hang(kept)
		w.back(dead)
		w.until("serving", func() bool { return w.e.State() == Serving })
		w.until("in sync", w.allInSync)
		for b := range uint64(4) {
			w.must(b, byte(10+b))
		}
		w.same()
	}
}

// One of two replicas fails and the other is healthy: the exclusion costs one extra ping, and
// writes continue. If the survivor's connection breaks during that ping, the new connection
// provides the proof of life.
func TestExclusionPingsSurvivorFirst(t *testing.T) {
	for seed := range uint64(50) {
		w := twoReplicas(t, seed)
		w.until("idle links", func() bool { return w.e.replicas[0].busy == 0 && !w.e.flush.running })
		w.fall(1)
		if seed%2 == 0 {
			w.restart(0)
		}
		w.do(&Op{Kind: OpWrite, Off: 0, Len: 4096, Data: ones(4096)}, func(k status.Kind) {
			if k != status.OK {
				w.fail("the write ends with %v", k)
			}
		})
		w.until("written", w.idle)
		if len(w.metas) != 1 || w.vol.Members[1].InSync {
			w.fail("it was not excluded: %v", w.metas)
		}
		w.fall(1)
		w.until("in sync", w.allInSync)
		w.same()
	}
}
