package volume

import (
	"fmt"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// The way of a freeze, which makes the moment that a snapshot shows:
//
//  1. Metadata has prepared the next layer. Until the engine switches to it
//     nothing writes there, and an attach that comes first switches to it by itself:
//     so nothing here has to wait for metadata.
//  2. hold: new writes wait; reads and flushes go on.
//  3. drain: the writes before are acknowledged.
//  4. flush: and durable on every member in sync. From here on the old top never
//     changes, and whoever joins gets all of it.
//  5. switch: the next layer is the top. Held is told.
//  6. release: the writes that waited go on, in the new top. If the freeze was
//     held until then, all volumes that were held meanwhile show one moment.
//
// A freeze that takes too long is given up, or released by itself: the shell is told,
// and does not name it.

// FreezeState is how a freeze stands.
type FreezeState uint8

// The states of a freeze.
const (
	FreezeHeld     FreezeState = iota // switched; writes wait for Release
	FreezeGivenUp                     // nothing has changed
	FreezeReleased                    // writes go on
)

// FreezeNews tells the shell of a freeze.
type FreezeNews struct {
	Freeze *Freeze // the event it was asked with
	State  FreezeState
	Layer  ids.LayerID       // FreezeHeld: the layer that is complete
	Size   uint64            // FreezeHeld: bytes of the volume
	Marks  []*pb.ReplicaMark // FreezeHeld: the members hold the layer from there on (mark.go)
	For    time.Duration     // FreezeReleased: writes were held for so long
	Late   bool              // FreezeReleased: by itself, because nobody came in time
	Why    string            // FreezeGivenUp
}

// freeze is the one that is under way.
type freeze struct {
	ev     *Freeze
	began  time.Duration
	held   bool
	ops    opQueue // that came since; bounded by what clients may have in flight
	pieces []piece // of older operations whose chunk came since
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
		give("another freeze is under way")
	case ids.Epoch(v.Epoch) != e.epoch || len(chain) == 0 || chain[0] != e.layers.top:
		give(fmt.Sprintf("the prepared layer %d does not stand on layer %d, which is written to", v.Top, e.layers.top))
	default:
		e.freeze = &freeze{ev: ev, began: e.now}
	}
}

// stepFreeze goes as far as it can.
func (e *Engine) stepFreeze() {
	c := e.freeze
	if c == nil {
		return
	}
	switch {
	case e.state != Serving:
		e.endFreeze(FreezeGivenUp, "the volume is "+e.state.String())
	case e.now >= c.ev.Until:
		e.endFreeze(FreezeGivenUp, fmt.Sprintf("its writes were not durable after %v", e.now-c.began))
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
	must(e.inFlight.empty() && e.flush.dirty == 0, "a layer is to be frozen that is still written to, or not durable")
	old := e.layers.top
	e.layers.top = ids.LayerID(c.ev.Volume.Top)
	e.layers.chain = append([]ids.LayerID{old}, e.layers.chain...)
	e.layers.take(c.ev.Volume)
	e.tellLayers()
	c.held = true
	e.out.Freezes = append(e.out.Freezes, FreezeNews{Freeze: c.ev, State: FreezeHeld, Layer: old, Size: e.size, Marks: e.marks()})
}

// release lets the held writes go; the event names the freeze, so that a late one
// does not end the next.
func (e *Engine) release(ev *Release) {
	if e.freeze != nil && e.freeze.ev == ev.Freeze {
		e.endFreeze(FreezeGivenUp, "released before it was held")
	}
}

// endFreeze ends it: as released if it was held, else as s.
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
		return // unfinished has answered them
	}
	for _, p := range c.pieces {
		e.start(p)
	}
	e.admitAll(c.ops.takeAll())
}

// Freeze asks to hold writes back and to switch to the layer that metadata has
// prepared: Volume is its answer. It is given up, or released, at Until.
type Freeze struct {
	Volume *pb.Volume
	Until  time.Duration
}

// Release ends a Freeze.
type Release struct{ Freeze *Freeze }

func (*Freeze) event()  {}
func (*Release) event() {}
