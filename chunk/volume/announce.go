// This file tells the members the durable version. A flush carries only the previous one, and only to
// the stores that were written. An attach lists everything above the lowest version that a member knows,
// and a recovery trusts an outdated replica only up to its own.

package volume

import (
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// announcement is the last durable version that was sent to a replica over its connection.
type announcement struct {
	version ids.Version
	at      time.Duration
	pending bool
}

// announce sends r the durable version if it may lack it. A joiner gets none, since it does not have
// all writes below that version yet.
func (e *Engine) announce(r *replica) {
	a := &r.announced
	if a.pending || !r.readable() || e.durable <= max(a.version, r.settled) {
		return
	}
	*a = announcement{e.durable, e.now, true}
	e.send(r, &wire.Request{Kind: wire.Flush, Flags: wire.FlagNoSync, Durable: e.durable}, slot{noDisk: true, on: func(rep *wire.Reply) {
		if a.pending = false; rep.Status != status.OK && rep.Status != status.Unavailable {
			e.requestFailed(r, rep)
		}
	}})
}

// announceInBackground leaves out a member that is about to get a flush, and one that may be stalled,
// which a reply from its memory would hide.
func (e *Engine) announceInBackground() {
	for _, r := range e.replicas {
		if e.now-r.announced.at >= e.cfg.Flush && !(e.dirty() && r.needsFlush()) && e.oldestRequest(r) < e.cfg.Stall/2 {
			e.announce(r)
		}
	}
}

// finalVersionAnnounced announces the version with which the epoch ends. It reports whether the members
// have replied, or have had their time.
func (e *Engine) finalVersionAnnounced() bool {
	done := true
	for _, r := range e.replicas {
		e.announce(r)
		done = done && (!r.announced.pending || e.now-r.announced.at >= e.cfg.Stall/10)
	}
	return done
}
