// This file handles the messages that configure, start and stop a virtqueue.

package vhost

import (
	"github.com/cairnstore/cairn/internal/loop"

	"golang.org/x/sys/unix"
)

// vring is the configuration of a virtqueue. It runs while it has a kick descriptor and is enabled.
type vring struct {
	size    uint32
	at      ringAddrs
	logged  bool   // writes to the used ring are logged; guarded by session.access
	logAddr uint64 // as writes to this guest address; likewise
	enabled bool
	kickFD  int // valid if hasKick
	hasKick bool
	call    heldFD

	queue *queue // nil while it is stopped
	bad   bool   // it was started, but its ring is invalid
	next  uint16 // the next available index after the last stop
	known bool   // next is valid
	left  bool   // requests may have been taken and not answered at the last stop
}

// handleVring handles a message whose body starts with the number of a virtqueue.
func (s *session) handleVring(m *message) error {
	i, value := le.Uint32(m.body), le.Uint32(m.body[4:])
	if m.request == setVringKick || m.request == setVringCall || m.request == setVringErr {
		i &= 0xff // the next bit says that no descriptor comes with it
		for _, fd := range m.fds {
			if err := checkEventfd(fd); err != nil {
				return err
			}
		}
	}
	if i >= queuesMax {
		return invalid("there is no virtqueue %d; the limit is %d", i, queuesMax)
	}
	v := &s.vrings[i]
	switch m.request {
	case setVringNum:
		v.size = value
	case setVringAddr: // u32 queue, u32 flags, u64 descriptors, u64 used, u64 available, u64 address in the log
		v.at = ringAddrs{desc: le.Uint64(m.body[8:]), used: le.Uint64(m.body[16:]), avail: le.Uint64(m.body[24:])}
		s.change(func() { v.logged, v.logAddr = value&1 != 0, le.Uint64(m.body[32:]) })
	case setVringBase: // after a crash QEMU only guesses it; inflight.recover derives it
	case setVringErr: // Status reports a bad virtqueue
	case setVringCall:
		if err := v.call.set(m.takeFD(), false); err != nil || v.queue == nil {
			return err
		}
		return v.call.signal() // the last interrupt may have gone to the old descriptor
	case setVringKick:
		s.stop(v)
		if err := v.setKick(m.takeFD()); err != nil {
			return err
		}
		v.enabled = v.enabled || s.features&featureProtocol == 0
		return s.start(int(i))
	case setVringEnable:
		if v.enabled = value != 0; v.enabled {
			return s.start(int(i))
		}
		s.stop(v)
	case getVringBase:
		return s.getBase(v, m)
	}
	return nil
}

// setKick replaces the kick descriptor of a stopped virtqueue. -1 removes it.
func (v *vring) setKick(fd int) (err error) {
	if v.hasKick {
		err = unix.Close(v.kickFD)
	}
	v.kickFD, v.hasKick = fd, fd >= 0
	return err
}

// getBase stops a virtqueue and replies with its next available index. If the virtqueue has not run
// on this connection, the reply is empty, and QEMU falls back to the used index.
func (s *session) getBase(v *vring, m *message) error {
	s.stop(v)
	if err := v.setKick(-1); err != nil {
		return err
	}
	v.left = v.left || !v.known
	s.report(false) // the front end acts on the reply
	if !v.known {
		return m.reply(s.conn, nil)
	}
	le.PutUint32(m.body[4:], uint32(v.next))
	return m.reply(s.conn, m.body)
}

func (s *session) running() bool {
	for i := range s.vrings {
		if s.vrings[i].queue != nil {
			return true
		}
	}
	return false
}

// started is like running, but also counts the virtqueues that failed to start.
func (s *session) started() bool {
	for i := range s.vrings {
		if s.vrings[i].bad {
			return true
		}
	}
	return s.running()
}

// start starts a virtqueue if it is ready. The guest chooses its size and place, so an error in them
// stops the device and keeps the connection.
func (s *session) start(i int) error {
	v := &s.vrings[i]
	if v.queue != nil || !v.hasKick || !v.enabled {
		return nil
	}
	if s.inflight == nil {
		return invalid("a virtqueue cannot start without an in-flight region")
	}
	l, err := loop.For(s.d.cfg.Export)
	if err != nil {
		return err
	}
	first := !s.started()
	if first { // the whole device starts
		s.noticed = true
		s.broken.Store(false)
		s.d.update(func() { s.d.trouble = nil })
		for k := range s.vrings {
			s.vrings[k].left = false
		}
	}
	v.known = false
	s.access.RLock()
	defer s.access.RUnlock()
	if s.ended {
		return nil
	}
	q, err := s.resumeQueue(i)
	if err != nil {
		return err
	}
	if v.bad = q == nil; v.bad {
		return nil
	}
	if err := q.start(l, v.kickFD); err != nil {
		q.leave()
		return err
	}
	v.queue = q
	if first {
		return s.announce()
	}
	return nil
}

// resumeQueue returns virtqueue i with its unanswered requests, or nil if its ring is bad. An error
// means that shared memory has failed.
func (s *session) resumeQueue(i int) (q *queue, err error) {
	v := &s.vrings[i]
	err = guarded(func() {
		r, bad := newRing(s.table, v.at, v.size, s.features&featureEventIdx != 0)
		if bad == nil {
			q = s.newQueue(i, r, s.inflight)
			bad = q.resume()
		}
		if bad != nil {
			s.fail(bad)
		}
	})
	if err != nil && q != nil {
		q.leave()
		return nil, err
	}
	return q, err
}

// stop waits until the volume has returned a virtqueue's operations. It does not wait for held
// requests, which would block QEMU for as long as the volume fails.
func (s *session) stop(v *vring) {
	q := v.queue
	if v.bad = false; q == nil {
		return
	}
	s.report(true)
	q.post(func(in *inbox) { in.stop = true })
	<-q.exited
	v.queue, v.next, v.known, v.left = nil, q.ring.taken, true, q.ring.taken != q.ring.published
}

// report updates the device's status after a message.
func (s *session) report(draining bool) {
	running, left := s.running(), false
	for i := range s.vrings {
		left = left || s.vrings[i].left
	}
	s.d.update(func() {
		if st := &s.d.status; s.d.session == s {
			st.Silent, st.NoResize, st.Draining, st.Drained = !s.noticed, running && !s.hasChannel, draining, !running && !left
		}
	})
}
