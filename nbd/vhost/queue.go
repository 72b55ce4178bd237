package vhost

import (
	"sync"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/loop"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/status"
)

// This file serves one virtqueue. Its functions appear in the order of these stages:
//
//  1. run       the worker's loop: it sleeps until the guest kicks or an operation completes
//  2. take      available requests are parsed, validated and marked as in flight
//  3. prepare   as many as the budget allows become operations; a write's data is copied
//  4. submit    the operations go to the volume in one call
//  5. Complete  operations complete, on any goroutine and in any order
//  6. finish    a read's data is copied, and the request is answered; a failed one is held
//  7. publish   the guest sees the answers, and gets an interrupt if it wants one
//
// The worker is a task on the volume's event loop. Complete only hands the operations to it: a front
// end can make an interrupt block, and the loop then carries on without the worker.
//
// The guest never sees an error of the volume, which most file systems would answer by dropping data.
// The request is held and tried again for as long as the queue runs.

const keptSegments = 64 // a longer list is not kept for the next request

// turnBytes limits the reads that one step submits, unless there is only one. Those that the read cache
// serves are then copied to the guest while their data is in the CPU's cache, and the next reuse their buffers.
const turnBytes = 512 << 10

// requestBackoff spaces the attempts of a held request.
var requestBackoff = retry.Backoff{First: 10 * time.Millisecond, Max: 4 * time.Second}

// queue is a running virtqueue. Fields with no other stated owner belong to the worker.
type queue struct {
	s      *session
	d      *Device
	v      *vring
	task   *loop.Task
	exited chan struct{} // closed when the worker has exited

	ring     *ring
	inflight inflight
	requests []request // by head
	open     int       // requests that are taken and not answered; ≤ ring.size

	waiting   []*request // to be submitted, in order
	held      []*request // failed, and waiting for the retry
	submitted map[*volume.Op]*request
	answered  []uint16      // heads that are not published yet
	ops       []*volume.Op  // prepared
	spare     []volume.Done // swapped with inbox.done
	now       time.Duration
	interrupt bool // the guest must get one
	faulted   bool // shared memory has failed, and is not used again
	finished  bool // the worker must exit

	mu    sync.Mutex // guards inbox
	inbox inbox
}

// newQueue returns virtqueue i with its record in an in-flight region.
func (s *session) newQueue(i int, r *ring, region []byte) *queue {
	return &queue{s: s, d: s.d, v: &s.vrings[i], exited: make(chan struct{}), ring: r, requests: make([]request, r.size),
		inflight: inflight{record: region[i*recordBytes:][:recordBytes]}, submitted: map[*volume.Op]*request{}}
}

// inbox is what other goroutines have for the worker.
type inbox struct {
	done  []volume.Done
	retry bool // submit the held requests
	stop  bool // take no more requests, and exit after the others; stays set
}

// post changes the inbox and wakes the worker.
func (q *queue) post(change func(*inbox)) {
	q.mu.Lock()
	change(&q.inbox)
	q.mu.Unlock()
	q.task.Wake()
}

// resume starts the queue with the requests that an earlier worker left unanswered.
func (q *queue) resume() error {
	heads, err := q.inflight.recover(q.ring)
	q.now = linux.SinceBoot()
	for i := 0; err == nil && i < len(heads); i++ {
		err = q.parse(heads[i])
	}
	q.interrupt = true // the earlier worker may not have sent its last one
	return err
}

// start starts the worker. The kick descriptor is never read: the loop reports each write to it.
func (q *queue) start(l *loop.Loop, kick int) error {
	q.task = l.NewTask()
	unwatch, err := q.task.Watch(kick)
	if err != nil {
		return err
	}
	go func() {
		q.task.Run(q.run)
		if err := unwatch(); err != nil {
			q.d.warn("vhost-user: cannot stop watching a virtqueue", err)
		}
		q.leave()
		close(q.exited)
	}()
	return nil
}

// run is the worker's loop.
func (q *queue) run() {
	for {
		busy := q.step()
		q.submit()
		switch {
		case q.finished:
			return
		case busy:
			q.task.Yield()
		default:
			q.task.Wait()
		}
	}
}

// step does all the work that is due, except for submitting. It returns false if the worker may sleep.
func (q *queue) step() (busy bool) {
	q.mu.Lock()
	in := q.inbox
	q.inbox = inbox{done: q.spare[:0], stop: in.stop}
	q.mu.Unlock()
	q.spare, q.now = in.done, linux.SinceBoot()

	done := in.done
	q.s.access.RLock()
	if !q.s.ended && !q.faulted {
		if err := guarded(func() { busy = q.serve(&done, in) }); err != nil {
			q.faulted = true
			q.s.fail(err)
			go q.s.disconnect() // the next connection resumes the requests from the in-flight region
		}
	}
	q.s.access.RUnlock()
	for _, d := range done {
		q.finish(d, false)
	}

	clear(in.done)
	if q.interrupt {
		q.interrupt = false
		if err := q.v.call.signal(); err != nil {
			q.s.fail(err)
		}
	}
	q.finished = in.stop && len(q.submitted) == 0 // then nothing is waiting either: see prepare
	return busy
}

// serve is the part of step that uses shared memory. It removes each operation from done before it
// finishes it.
func (q *queue) serve(done *[]volume.Done, in inbox) (busy bool) {
	for _, d := range in.done {
		*done = (*done)[1:]
		q.finish(d, true)
	}
	if in.retry && !in.stop {
		q.waiting, q.held = append(q.held, q.waiting...), nil
	}
	q.publish() // before take: see the crash points in inflight.go
	taking := !in.stop && !q.s.broken.Load()
	if taking {
		q.take()
	}
	q.prepare()
	q.publish()
	return len(q.ops) > 0 || taking && q.moreAvailable()
}

// moreAvailable asks for a kick, and reports whether a request came too early to cause one.
func (q *queue) moreAvailable() bool {
	q.ring.requestKick()
	q.logRing()
	n, err := q.ring.available()
	return n > 0 || err != nil
}

// take takes the available requests. A bad one is left in the ring and stops the device.
func (q *queue) take() {
	n, err := q.ring.available()
	for ; err == nil && n > 0; n-- {
		var head uint16
		if head, err = q.ring.nextHead(); err == nil {
			err = q.parse(head)
		}
		if err == nil {
			q.inflight.mark(head)
			q.ring.taken++
		}
	}
	if err != nil {
		q.s.fail(err)
	}
}

// parse adds a request to those that are waiting, or answers it if it needs no volume.
func (q *queue) parse(head uint16) error {
	r := &q.requests[head]
	if r.taken {
		return invalid("descriptor %d starts two requests", head)
	}
	if err := q.ring.walk(q.s.table, head, &r.chain); err != nil {
		return err
	}
	if r.chain.readable < requestHeadBytes || r.chain.writable == 0 {
		return invalid("a request has no header or no room for its result")
	}
	r.head, r.taken, r.at = head, true, q.now
	q.open++
	q.d.requests.Add(1)
	v := q.d.volume()
	if result, forVolume := r.decode(disk{v.Size(), v.ReadOnly(), q.d.cfg.Serial}, q.s.dirty()); forVolume {
		q.waiting = append(q.waiting, r)
	} else {
		q.answer(r, result)
	}
	return nil
}

// prepare turns waiting requests into operations. One always fits, so a queue that waits for the
// budget is woken by an operation of its own.
func (q *queue) prepare() {
	all, fua := q.d.srv.cfg.Held, q.s.features&featureFlush == 0 // a driver that cannot flush expects no cache
	count, read := 0, int64(0)
	for _, r := range q.waiting {
		n := int64(r.nextBytes())
		if n > 0 && len(q.submitted) > 0 && (q.d.bytes.Load()+n > deviceBytes || all.Load()+n > q.d.srv.cfg.MaxHeld) {
			break
		}
		if r.kind == volume.OpRead {
			if read += n; count > 0 && read > turnBytes {
				break // the next step follows at once
			}
		}
		op := r.nextOp(q, fua)
		q.charge(n)
		op.Waited = q.now - r.at
		q.submitted[op], q.ops = r, append(q.ops, op)
		count++
	}
	q.waiting = q.waiting[:copy(q.waiting, q.waiting[count:])]
}

func (q *queue) charge(bytes int64) {
	q.d.bytes.Add(bytes)
	q.d.srv.cfg.Held.Add(bytes)
}

// submit passes the prepared operations to the volume.
func (q *queue) submit() {
	if len(q.ops) > 0 {
		q.d.volume().Submit(q.ops)
		q.ops = q.ops[:0]
	}
}

var _ volume.Completer = (*queue)(nil)

// Complete receives completed operations from the volume.
func (q *queue) Complete(ds []volume.Done) {
	q.post(func(in *inbox) { in.done = append(in.done, ds...) })
}

// finish handles a completed operation. Without a connection, the guest's memory is out of reach.
func (q *queue) finish(d volume.Done, connected bool) {
	r := q.submitted[d.Op]
	if r == nil {
		q.d.srv.cfg.Log.Error("vhost-user: the volume completed an operation twice", "export", q.d.cfg.Export)
		return
	}
	delete(q.submitted, d.Op)
	q.charge(-int64(r.nextBytes()))
	switch {
	case !connected:
		r.abandonOp()
	case d.Status != status.OK:
		r.abandonOp()
		q.hold(r, d.Status)
	case r.pieceDone(q.s.dirty()):
		q.answer(r, resultOK)
	default:
		q.forgive(r)
		q.waiting = append(q.waiting, r)
	}
}

// hold keeps a failed request for a retry on a freshly opened volume. The first failure is not a
// stall, because it may only mean that the volume was reattached.
func (q *queue) hold(r *request, kind status.Kind) {
	r.failures++
	q.d.update(func() {
		q.d.stats.Erred(kind, q.now)
		q.d.stats.Note(r.command, 0, q.now-r.at, true)
		if q.d.failure = kind; r.failures == 2 {
			if q.d.stalled++; q.d.stalled == 1 {
				q.d.status.Stalls++
			}
		}
	})
	q.d.srv.failed.Add(1)
	if q.held = append(q.held, r); len(q.held) > 1 {
		return // the retry is scheduled
	}
	time.AfterFunc(requestBackoff.After(r.failures-1), func() {
		select {
		case <-q.exited:
			return
		default:
		}
		if err := q.d.open(); err != nil {
			q.d.warn("vhost-user: cannot open the volume for a failed request", err)
		}
		q.post(func(in *inbox) { in.retry = true })
	})
}

// forgive forgets the failures of a request.
func (q *queue) forgive(r *request) {
	if r.failures >= 2 {
		q.d.update(func() { q.d.stalled-- })
	}
	r.failures = 0
}

func (q *queue) answer(r *request, result byte) {
	q.forgive(r)
	r.chain.write(r.chain.writable-1, []byte{result}, q.s.dirty())
	q.ring.answer(r.head, r.written+1)
	q.answered = append(q.answered, r.head)
	q.d.mu.Lock()
	if r.command != nbd.CmdDisc || result != resultOK {
		q.d.stats.Note(r.command, uint32(r.size), q.now-r.at, result != resultOK)
	}
	q.d.mu.Unlock()
}

func (q *queue) publish() {
	if len(q.answered) == 0 {
		return
	}
	q.open -= len(q.answered)
	q.d.requests.Add(-int64(len(q.answered)))
	q.interrupt = q.ring.publish() || q.interrupt
	q.logRing()
	for _, head := range q.answered {
		q.inflight.clear(head)
		r := &q.requests[head]
		if r.taken = false; cap(r.chain.segments) > keptSegments {
			r.chain.segments = nil
		}
	}
	q.inflight.clearedTo(q.ring.published)
	q.answered = q.answered[:0]
}

// logRing marks the used ring as dirty.
func (q *queue) logRing() {
	if q.v.logged {
		q.s.dirty().mark(q.v.logAddr, len(q.ring.used))
	}
}

// leave gives up the unanswered requests. They stay marked, so the next worker resumes them.
func (q *queue) leave() {
	for i := range q.requests {
		q.forgive(&q.requests[i])
	}
	q.d.requests.Add(-int64(q.open))
}
