package volume

import (
	"fmt"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// This file implements the write freeze that fixes the point in time of a snapshot:
//
//  1. Metadata has prepared the next layer. Nothing writes to it until the engine switches, and an
//     attach that comes first switches by itself, so no step here waits for metadata.
//  2. Hold: new writes wait, while reads and flushes continue.
//  3. Drain: earlier writes are acknowledged.
//  4. Flush: they become durable on every in-sync member. From now on the old top layer never
//     changes, and a member that joins receives all of it.
//  5. Switch: the next layer becomes the top, and the engine reports FreezeHeld.
//  6. Release: the waiting writes continue in the new top layer. If every freeze of a group
//     lasted until its release, all volumes that were held together show one point in time.
//
// A freeze that takes too long is abandoned or released automatically. The gateway is notified and
// does not name the snapshot.

// FreezeState is the progress of a freeze.
type FreezeState uint8

// The states of a freeze.
const (
	FreezeHeld     FreezeState = iota // switched; writes wait for Release
	FreezeGivenUp                     // abandoned; nothing has changed
	FreezeReleased                    // writes have resumed
)

// FreezeNews reports the progress of a freeze to the driver.
type FreezeNews struct {
	Freeze *Freeze // the event that started the freeze
	State  FreezeState
	Layer  ids.LayerID       // FreezeHeld: the completed layer
	Size   uint64            // FreezeHeld: the volume's size in bytes
	Marks  []*pb.ReplicaMark // FreezeHeld: log positions from which the members hold the layer (log_marks.go)
	For    time.Duration     // FreezeReleased: how long writes were held
	Late   bool              // FreezeReleased: released automatically, because no Release came in time
	Why    string            // FreezeGivenUp
}

// freeze is the state of the freeze in progress.
type freeze struct {
	ev     *Freeze
	began  time.Duration
	held   bool
	ops    opQueue // held operations; bounded by what clients may have in flight
	pieces []piece // pieces of older operations whose chunk was allocated during the freeze
}

func (e *Engine) beginFreeze(ev *Freeze) {
	give := func(why string) {
		e.out.Freezes = append(e.out.Freezes, FreezeNews{Freeze: ev, State: FreezeGivenUp, Why: why})
	}
	v := ev.Volume
	switch chain := chainOf(v.Layers, ids.LayerID(v.Top)); {
	case e.state != Serving:
		give("the volume is " + e.state.String())
	case e.freeze != nil:
		give("another freeze is in progress")
	case ids.Epoch(v.Epoch) != e.epoch || len(chain) == 0 || chain[0] != e.layers.top:
		give(fmt.Sprintf("the prepared layer %d is not a child of the current top layer %d", v.Top, e.layers.top))
	default:
		e.freeze = &freeze{ev: ev, began: e.now}
	}
}

// stepFreeze advances the freeze as far as possible.
func (e *Engine) stepFreeze() {
	c := e.freeze
	switch {
	case e.state != Serving:
		e.endFreeze(FreezeGivenUp, "the volume is "+e.state.String())
	case e.now >= c.ev.Until:
		e.endFreeze(FreezeGivenUp, fmt.Sprintf("pending writes were still not durable after %v", e.now-c.began))
	case c.held || e.openJobs > 0:
	case e.flush.running || e.flush.wanted || len(e.flush.next) > 0:
	case e.flush.dirty > 0:
		e.flush.wanted = true
		e.startFlush()
	default:
		e.switchTop(c)
	}
}

// switchTop makes the prepared layer the top.
func (e *Engine) switchTop(c *freeze) {
	must(e.inFlight.empty() && e.flush.dirty == 0, "freezing a layer that has writes in flight or is not durable")
	old := e.layers.top
	e.layers.top = ids.LayerID(c.ev.Volume.Top)
	e.layers.chain = append([]ids.LayerID{old}, e.layers.chain...)
	e.layers.take(c.ev.Volume)
	e.tellLayers()
	c.held = true
	e.out.Freezes = append(e.out.Freezes, FreezeNews{Freeze: c.ev, State: FreezeHeld, Layer: old, Size: e.size, Marks: e.marks()})
}

// release resumes the held writes. The event names its freeze, so that a late Release cannot end
// the next one.
func (e *Engine) release(ev *Release) {
	if e.freeze != nil && e.freeze.ev == ev.Freeze {
		e.endFreeze(FreezeGivenUp, "released before the freeze took effect")
	}
}

// endFreeze ends the freeze. It reports FreezeReleased if the freeze was held, and otherwise s.
func (e *Engine) endFreeze(s FreezeState, why string) {
	c := e.freeze
	e.freeze = nil
	news := FreezeNews{Freeze: c.ev, State: s, Why: why, For: e.now - c.began}
	if c.held {
		news.State, news.Late, news.Why = FreezeReleased, e.now >= c.ev.Until || e.state != Serving, ""
	}
	e.out.Freezes = append(e.out.Freezes, news)
	e.stats.MaxHold = max(e.stats.MaxHold, news.For)
	if e.state == Ended {
		return // end has already failed the held operations
	}
	for _, p := range c.pieces {
		e.start(p)
	}
	e.admitAll(c.ops.takeAll())
}

// Freeze is an event that asks the engine to hold writes and switch to the layer that metadata has
// prepared. Volume is metadata's reply. At Until the freeze is abandoned or released.
type Freeze struct {
	Volume *pb.Volume
	Until  time.Duration
}

// Release ends a Freeze.
type Release struct{ Freeze *Freeze }

func (*Freeze) event()  {}
func (*Release) event() {}
