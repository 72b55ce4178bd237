// This file applies a volume's IOPS and throughput limits.

package volume

import (
	"time"

	"github.com/cairnstore/cairn/chunk/qos"
	"github.com/cairnstore/cairn/proto/pb"
)

// Share is an event that limits a volume's rates, per second, until the next Share. 0 means
// unlimited.
type Share qos.Bounds

func (*Share) event() {}

// The engine's interface to a host's Sharer.
type (
	Claim  = qos.Claim
	Sharer = qos.Sharer
)

// throttle holds a volume's limits and the operations that they delay.
type throttle struct {
	limit qos.Limiter
	on    bool    // a limit is set, or operations are waiting
	held  opQueue // bounded by what clients may have in flight
	qos   *pb.Qos
	share Share

	// Operations submitted and completed, not counting flushes.
	asked, answered, answeredBytes uint64 // answered ≤ asked
}

// Claim returns the volume's reservations and usage, for a Sharer.
func (e *Engine) Claim() Claim {
	t := &e.throttle
	return Claim{Volume: e.volume, MinIOPS: t.qos.GetIopsMin(), MinBytes: t.qos.GetBytesPerSecondMin(),
		Ops: t.answered, Bytes: t.answeredBytes, Open: t.asked - t.answered}
}

// note counts a completed operation.
func (t *throttle) note(op *Op) {
	if op.Kind != OpFlush {
		t.answered++
		t.answeredBytes += cost(op)
	}
}

// setQos applies the volume's own limits.
func (e *Engine) setQos(q *pb.Qos) {
	was := e.throttle.qos
	e.throttle.qos = q
	if q.GetIopsMax() == was.GetIopsMax() && q.GetBytesPerSecondMax() == was.GetBytesPerSecondMax() && q.GetBurstMs() == was.GetBurstMs() {
		return
	}
	e.setBuckets()
}

// setBuckets reconfigures the limiter after a limit has changed.
func (e *Engine) setBuckets() {
	t := &e.throttle
	own := qos.Bounds{IOPS: t.qos.GetIopsMax(), Bytes: t.qos.GetBytesPerSecondMax()}
	t.limit.Set(e.now, own, time.Duration(t.qos.GetBurstMs())*time.Millisecond, qos.Bounds(t.share))
	t.on = t.limit.On() || t.held.head != nil
}

// cost returns the bytes that an operation is charged. Operations that transfer no data are free.
func cost(op *Op) uint64 {
	if op.Kind == OpWrite || op.Kind == OpRead && op.States == nil {
		return op.Len
	}
	return 0
}

// hold queues op and returns true if a limit delays it.
func (e *Engine) hold(op *Op) bool {
	t := &e.throttle
	if !t.on || op.Kind == OpFlush || op.Tail || op.Header {
		return false
	}
	if t.held.head == nil && t.limit.Start(e.now, cost(op)) {
		return false
	}
	t.held.push(op)
	return true
}

// releaseHeld admits the delayed operations that the limits now allow.
func (e *Engine) releaseHeld() {
	t := &e.throttle
	if !t.on {
		return
	}
	for op := t.held.head; op != nil && t.limit.Start(e.now, cost(op)); op = t.held.head {
		e.admit(t.held.pop())
	}
}

// limitView gives the view of a tenant's snapshot the limits of its volume, without the reservations.
func (e *Engine) limitView(of *pb.Volume) {
	var q *pb.Qos
	if of.Tenant != "" {
		q = &pb.Qos{IopsMax: of.Qos.GetIopsMax(), BytesPerSecondMax: of.Qos.GetBytesPerSecondMax(), BurstMs: of.Qos.GetBurstMs()}
	}
	e.setQos(q)
}
