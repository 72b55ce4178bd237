// This file decides when a volume goes on after a power cut although an in-sync replica is missing.
//
// Every in-sync replica has all flushed writes, so the missing one can add only unflushed ones. It
// has them all if it has kept its power, which nobody can tell from here. The engine waits for that
// chance, but not indefinitely. docs/dev/protocol.md has the argument.

package volume

import (
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// powerCutWait is how long a missing replica is awaited for its unflushed writes. A process restarts in
// less.
const powerCutWait = 10 * time.Second

// noteOutages notes which members the metadata leader has recorded as down.
func (e *Engine) noteOutages(members []*pb.Member) {
	for _, m := range members {
		if id, err := ids.StoreIDFromBytes(m.Store); err == nil && e.byStore[id] != nil {
			e.byStore[id].down = m.Down
		}
	}
}

// staysDown reports whether the leader's record that r is down can be trusted. It is outdated if this
// process has just started, and is still opening the store.
func (e *Engine) staysDown(r *replica) bool {
	opening := r.local && !r.lost && !r.excluding && e.attach != nil && e.now-e.attach.started < powerCutWait
	return r.down && !opening
}

// countInSync counts the committed in-sync replicas that match.
func (l *layout) countInSync(match func(*replica) bool) (n int) {
	for pos, r := range l.replicas {
		if l.backfills[pos] == nil && r.inSync && match(r) {
			n++
		}
	}
	return n
}

// stillAwaited takes the layouts whose present replicas have all lost power, and returns one that has
// to wait for its other replicas, or nil. With MinInSync present it waits for powerCutWait. With fewer,
// the fault may be this host's own network, so it waits until the leader misses the others too.
func (e *Engine) stillAwaited(layouts []*layout, present func(*replica) bool) (awaited *layout) {
	for _, l := range layouts {
		switch n := l.countInSync(present); {
		case n > 0 && l.countInSync(func(r *replica) bool { return !present(r) && !e.staysDown(r) }) == 0:
		case n < l.minInSync(e.copies):
			e.giveUpAt = 0
			return l
		default:
			awaited = l
		}
	}
	switch {
	case awaited == nil:
		e.giveUpAt = 0
	case e.giveUpAt == 0:
		e.giveUpAt = e.now + powerCutWait
	case e.now >= e.giveUpAt:
		return nil
	}
	return awaited
}

// losesUnflushed reports whether an attach that excludes out leaves one of their chunks without an
// intact replica.
func (e *Engine) losesUnflushed(out []*replica) bool {
	goes := func(r *replica) bool { return slices.Contains(out, r) }
	return e.state == Attaching && slices.ContainsFunc(e.layoutsInUse(), func(l *layout) bool {
		return l.countInSync(goes) > 0 && l.countInSync(func(r *replica) bool { return r.intact && !goes(r) }) == 0
	})
}

// lossUnrecorded reports whether the attach has found a loss that metadata does not know of. It must not erase the
// signs then, which later attaches need. Stores without marks belong to a state version that could not record it.
func (e *Engine) lossUnrecorded() bool { return e.noneIntact && !e.lossRecorded && len(e.marks()) > 0 }

// backInDoubt reports whether r has returned to a serving engine without its unflushed writes.
func (r *replica) backInDoubt() bool { return r.doubt && r.resyncAt > 0 && !r.lost }

// mustResync reports whether all of out have been back in doubt for powerCutWait. They may then be
// excluded below MinInSync: they accept no write until they have resynced, so keeping them would
// stop the volume for as long as another replica is missing.
func (e *Engine) mustResync(out []*replica) bool {
	return !slices.ContainsFunc(out, func(r *replica) bool { return !r.backInDoubt() || e.now < r.resyncAt })
}

// watchPowerCut ends an epoch whose acknowledged writes only a missing replica may still have, when an
// attach would stop waiting for that replica.
func (e *Engine) watchPowerCut() {
	if e.state == Attaching {
		return
	}
	var lacking []*layout
	if slices.ContainsFunc(e.replicas, (*replica).backInDoubt) {
		for _, l := range e.layoutsInUse() {
			if l.countInSync((*replica).readable) == 0 && l.countInSync((*replica).backInDoubt) > 0 {
				lacking = append(lacking, l)
			}
		}
	}
	if e.stillAwaited(lacking, (*replica).backInDoubt) == nil && len(lacking) > 0 {
		e.end(fmt.Sprintf("every reachable replica of chunk %d lost power before a flush completed; attach the volume again to "+
			"continue from its durable state", e.firstChunkWith(lacking[0]).index))
	}
}
