package volume

import (
	"bytes"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// cloneOn is cloned, optionally with the clone's members on the stores of its origin.
func cloneOn(t *testing.T, sameStores bool) (*world, []byte) {
	o, w, want := cloned(t, 1)
	if sameStores {
		w.until("at rest", func() bool { return len(w.pending) == 0 })
		w.stores = o.stores
		for i, s := range w.stores {
			w.vol.Members[i].Store = s.id[:]
		}
		w.serving()
	}
	return w, want
}

// readsWithin reads block 0 ten times, with pauses, and limits the sum of the waits.
func (x *timed) readsWithin(limit time.Duration, want []byte) {
	x.t.Helper()
	for i := range 10 {
		began := x.now
		op := x.do(&Op{Kind: OpRead, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}, x.ok("read"))
		x.run(limit, func() bool { return !x.idle() })
		if limit -= x.now - began; !x.idle() || !bytes.Equal(op.Data, want[:ids.BlockSize]) {
			x.fail("read %d is late or wrong", i)
		}
		x.run(time.Second, func() bool { return true })
	}
}

func localReadsHang(i int, q *wire.Request) time.Duration {
	if i%testStores == 0 && q.Kind == wire.Read {
		return never
	}
	return 0
}

func TestCloneReadsAvoidHungOriginStore(t *testing.T) {
	for _, sameStores := range []bool{true, false} {
		w, want := cloneOn(t, sameStores)
		withLatency(w, localReadsHang).readsWithin(2*time.Second, want)
	}
}

func TestCloneReadsFromSlowOriginStores(t *testing.T) {
	for _, sameStores := range []bool{false, true} {
		w, want := cloneOn(t, sameStores)
		withLatency(w, func(_ int, q *wire.Request) time.Duration {
			if q.Kind == wire.Read {
				return 3 * time.Second
			}
			return 0
		}).readsWithin(35*time.Second, want)
		if w.e.stats.Excluded > 0 {
			w.fail("all disks are slow, and one was excluded")
		}
	}
}

// A join reads nothing from the joiner, so it is back at once.
func TestReadsAvoidReplicaAfterHungRead(t *testing.T) {
	w := filled(t, 1, 4)
	withLatency(w, localReadsHang).readsWithin(2*time.Second, w.stores[0].blocks[w.key(0)].data)
}

// The source cannot be excluded until the join has finished.
func TestJoinAvoidsSourceWhoseReadsHang(t *testing.T) {
	for _, guestWrites := range []bool{false, true} {
		w := filled(t, 1, 4)
		w.fall(2)
		w.write(1, 9)
		x := withLatency(w, localReadsHang)
		x.fall(2)
		x.run(20*time.Second, func() bool {
			if guestWrites && x.idle() {
				x.write(0, 7)
			}
			return !x.vol.Members[2].InSync
		})
		if !x.vol.Members[2].InSync {
			x.fail("the join has not finished; the guest writes: %v", guestWrites)
		}
	}
}

// Its reads are too fast to count as late, but a write may wait for a copy that makes many of them.
func TestCopyAvoidsSourceThatClientReadsAvoid(t *testing.T) {
	w := filled(t, 1, 4)
	w.fall(2)
	w.write(1, 9)
	localReads := 0
	x := withLatency(w, func(i int, q *wire.Request) time.Duration {
		if i == 0 && q.Kind == wire.Read {
			localReads++
			return 2 * slowRead
		}
		return 0
	})
	x.readsWithin(slowReadScore*slowRead+time.Second, w.stores[0].blocks[w.key(0)].data)
	localReads = 0
	x.fall(2)
	x.run(20*time.Second, func() bool { return !x.vol.Members[2].InSync })
	if !x.vol.Members[2].InSync || localReads > 0 {
		x.fail("in sync: %v, after %d reads from the slow replica", x.vol.Members[2].InSync, localReads)
	}
}

// Digests and listings wait for the disk when they need an evicted index page.
func TestRepairAvoidsSourceWhoseIndexHangs(t *testing.T) {
	for name, begin := range repairs {
		for _, kind := range []wire.Kind{wire.Digest, wire.List} {
			t.Run(name+"/"+kind.String(), func(t *testing.T) {
				w := degraded(t)
				x := withLatency(w, func(i int, q *wire.Request) time.Duration {
					if i == 0 && q.Kind == kind {
						return never
					}
					return 0
				})
				done := begin(w)
				if x.run(20*time.Second, func() bool { return !done() }); !done() {
					x.fail("the repair has not finished")
				}
			})
		}
	}
}
