package volume

import (
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// handOver is the state of a handover to another host's writer, which is ready to attach the
// volume:
//
//	drain and flush, while new operations wait → ask metadata to move the epoch,
//	serving nothing from then on → end, or resume serving if metadata refuses
//
// The new holder's attach need not wait for a lease, because this engine has stopped serving reads
// by then. The new holder learns of the handover from the reply, or by finding that it is the
// holder.
type handOver struct {
	host, session string
	call          *MetaCall
	asked         bool          // an earlier request had an unknown outcome
	after         time.Duration // earliest time of the next request
}

// beginHandOver starts a handover. An empty host cancels it, provided that metadata has not been
// asked yet.
func (e *Engine) beginHandOver(ev *HandOver) {
	switch {
	case ev.Host == "" && e.state == Draining && e.hand != nil && e.hand.call == nil && !e.hand.asked:
		e.stay()
	case ev.Host != "" && e.state == Serving:
		e.hand = &handOver{host: ev.Host, session: ev.Session}
		e.state, e.why = Draining, "being handed over to "+ev.Host
		e.flush.wanted = true
	}
}

// stay resumes serving after a handover or detach that did not happen and no longer can.
func (e *Engine) stay() {
	e.hand, e.state, e.why = nil, Serving, ""
	e.admitAll(e.waiting.takeAll())
}

// stepHandOver sends the request to metadata once nothing is in flight and everything is durable.
func (e *Engine) stepHandOver() {
	h := e.hand
	if h == nil || h.call != nil || e.now < h.after || e.flush.running || e.flush.wanted || e.dirty() || e.metaBusy() {
		return
	}
	waiting := e.waiting
	e.waiting = opQueue{}
	busy := len(e.unfinished()) > 0
	e.waiting = waiting
	if busy || e.charges.call != nil || !e.finalVersionAnnounced() {
		return
	}
	h.call = &MetaCall{HandOver: &pb.HandOver{VolumeId: uint64(e.volume), Epoch: uint32(e.epoch), Host: h.host, Session: h.session}}
	e.out.Meta = append(e.out.Meta, h.call)
}

// handedOver handles metadata's reply. While the outcome is unknown, the request is repeated and
// nothing is served.
func (e *Engine) handedOver(ev *MetaDone) {
	switch k := status.Of(ev.Err); k {
	case status.OK:
		e.end("handed over to " + e.hand.host)
	case status.Unavailable, status.Unknown, status.Timeout, status.Shutdown, status.Conflict:
		e.hand.call, e.hand.asked, e.hand.after = nil, true, e.now+metaRetry
	default:
		if e.hand.asked { // an earlier request may have been committed
			e.hand.call, e.hand.after = nil, e.now+metaRetry
			return
		}
		e.stay()
	}
}
