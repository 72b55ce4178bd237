// This file starts the loops of the process on demand, and assigns work to them.

package loop

import (
	"hash/maphash"
	"runtime"
	"sync"
	"sync/atomic"
)

// maxLoops bounds the loops of a large machine.
const maxLoops = 16

// pool has one loop for every two CPUs. The others are left to guests and to work that leaves the loops.
var pool = struct {
	starting sync.Mutex
	loops    []atomic.Pointer[Loop]
	turn     atomic.Uint32
	seed     maphash.Seed
}{loops: make([]atomic.Pointer[Loop], min((runtime.GOMAXPROCS(0)+1)/2, maxLoops)), seed: maphash.MakeSeed()}

// For returns the home loop of everything that belongs to one volume, so that a request stays on one
// thread. If volume is empty, the loops take turns.
func For(volume string) (*Loop, error) {
	n := maphash.String(pool.seed, volume)
	if volume == "" {
		n = uint64(pool.turn.Add(1))
	}
	return numbered(int(n % uint64(len(pool.loops))))
}

// numbered returns a loop of the pool, and starts it if necessary.
func numbered(n int) (*Loop, error) {
	slot := &pool.loops[n]
	pool.starting.Lock()
	defer pool.starting.Unlock()
	if slot.Load() == nil {
		l, err := newLoop(n)
		if err != nil {
			return nil, err
		}
		runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + 1) // a busy loop never lends its processor; see ADR 70
		slot.Store(l)
	}
	return slot.Load(), nil
}

// Later runs f on a loop that is working right now, after its ready tasks. That is the caller's own loop
// unless several are working. It returns false, and does nothing, if none is.
func Later(f func(*Loop)) bool {
	return offer(func(l *Loop) bool { return l.runLater(f) })
}

// offer calls accepts for the loops that are working until it returns true, and reports whether it has.
func offer(accepts func(*Loop) bool) bool {
	first := 0
	if len(pool.loops) > 1 {
		first = int(pool.turn.Add(1) % maxLoops)
	}
	for i := range pool.loops {
		if l := pool.loops[(first+i)%len(pool.loops)].Load(); l != nil && l.working.Load() && accepts(l) {
			return true
		}
	}
	return false
}

func (l *Loop) runLater(f func(*Loop)) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.working.Load() {
		return false
	}
	l.later.Add(f)
	return true
}

// HandOver is for a caller that has woken a goroutine and may be on a loop. The goroutine is then queued
// behind the loop, and Go takes about 50 µs to move it to another processor. So the loop gives up its own.
func HandOver() { offer((*Loop).handOver) }

// handOver queues one yield for any number of calls. A loop does not poll while it has functions to run,
// so goroutines that queued another during each yield would keep it from its sockets.
func (l *Loop) handOver() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.working.Load() {
		return false
	}
	if !l.yielding.Swap(true) {
		l.later.Add(func(l *Loop) {
			runtime.Gosched()
			l.yielding.Store(false)
		})
	}
	return true
}
