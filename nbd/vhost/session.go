// This file handles the messages of one connection that concern the whole device.

package vhost

import (
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// The protocol features: several queues, a dirty log in shared memory, replies on request, a channel
// from the back end, a configuration space, and the in-flight region.
const protocolFeatures = 1<<0 | 1<<1 | 1<<3 | 1<<5 | 1<<9 | 1<<12

// session is one connection to a front end. It needs no handshake: see Status.Silent. Fields with no
// other stated owner belong to the goroutine that runs serve.
type session struct {
	d          *Device
	conn       *net.UnixConn
	channel    heldFD // for requests to the front end
	hasChannel bool
	noticed    bool // the opposite of Status.Silent
	vrings     [queuesMax]vring
	broken     atomic.Bool // a virtqueue is bad, so no more requests are taken
	disconnect func()      // idempotent, and safe on any goroutine

	// access is held for reading while a worker uses shared memory, and for writing to change the
	// fields below.
	access   sync.RWMutex
	ended    bool // shared memory must not be used any more
	features uint64
	memory   []byte // all of the guest's
	table    table
	log      dirtyLog
	inflight []byte
}

func newSession(d *Device, conn *net.UnixConn) *session {
	s := &session{d: d, conn: conn}
	s.disconnect = sync.OnceFunc(s.cut)
	return s
}

// serve handles messages until the connection ends or a message is bad.
func (s *session) serve() error {
	for {
		m, err := readMessage(s.conn)
		if err != nil {
			return err
		}
		err = s.handle(m)
		s.report(false)
		if err == nil && m.needReply {
			err = m.reply(s.conn, u64(0))
		}
		if err = errors.Join(err, m.closeFDs()); err != nil {
			return fmt.Errorf("request %d: %w", m.request, err)
		}
	}
}

func (s *session) handle(m *message) error {
	switch m.request {
	case setOwner, resetOwner, setProtocolFeatures:
		return nil
	case getFeatures:
		s.noticed = true
		if s.d.volume().ReadOnly() {
			return m.reply(s.conn, u64(s.d.cfg.offered()|featureReadOnly))
		}
		return m.reply(s.conn, u64(s.d.cfg.offered()))
	case getProtocolFeatures:
		return m.reply(s.conn, u64(protocolFeatures))
	case getQueueNum:
		return m.reply(s.conn, u64(queuesMax))
	case setFeatures:
		return s.setFeatures(le.Uint64(m.body))
	case getConfig:
		return s.getConfig(m)
	case setBackendReqFD:
		s.hasChannel = true
		return s.channel.set(m.takeFD(), false)
	case setMemTable:
		return s.setTable(m)
	case setLogBase:
		return s.setLog(m)
	case getInflightFD:
		return s.getInflight(m)
	case setInflightFD:
		return s.setInflight(m)
	}
	return s.handleVring(m)
}

// change runs f while no worker uses shared memory.
func (s *session) change(f func()) {
	s.access.Lock()
	defer s.access.Unlock()
	f()
}

func (s *session) setFeatures(f uint64) error {
	if unknown := f &^ (s.d.cfg.offered() | featureReadOnly); unknown != 0 {
		return invalid("the features %#x were not offered", unknown)
	}
	s.change(func() { s.features = f })
	return nil
}

// getConfig replies with a part of the configuration space.
//
//	0  u32 offset   4  u32 bytes   8  u32 flags   12  the part
func (s *session) getConfig(m *message) error {
	off, part := uint64(le.Uint32(m.body)), m.body[configHeadBytes:]
	if uint64(le.Uint32(m.body[4:])) != uint64(len(part)) || off+uint64(len(part)) > configMax {
		return invalid("%d bytes at offset %d are not a part of the configuration", le.Uint32(m.body[4:]), off)
	}
	size := s.d.volume().Size()
	copy(part, s.d.cfg.blockConfig(size)[off:])
	if off == 0 {
		s.d.update(func() { s.d.announced = size })
	}
	return m.reply(s.conn, m.body)
}

// announce asks the front end to read the configuration if the size has changed since it last did.
// QEMU ignores that while the device is stopped, so each start announces it again.
func (s *session) announce() error {
	size, known := s.d.volume().Size(), false
	if s.d.update(func() { known = s.d.announced == size }); known {
		return nil
	}
	return s.channel.send(encode(configChanged, 0, nil))
}

// setTable replaces the memory table. All regions must be in one file, and it must be the same file
// for the life of the device.
func (s *session) setTable(m *message) error {
	if n := le.Uint32(m.body); n != uint32(len(m.fds)) {
		return invalid("a memory table of %d regions has %d file descriptors", n, len(m.fds))
	}
	for _, fd := range m.fds {
		id, size, err := sealed(fd)
		if err != nil {
			return err
		}
		if s.d.memory != (fileID{}) && s.d.memory != id {
			return invalid("the guest's memory must be one file")
		}
		if s.memory == nil {
			b, err := mapSealed(fd, size, s.d.cfg.MemoryBytes)
			if err != nil {
				return err
			}
			s.change(func() { s.memory, s.d.memory = b, id })
		}
	}
	t, err := parseTable(m.body, s.memory)
	if err == nil {
		s.change(func() { s.table = t })
	}
	return err
}

// mapShared maps the file of a message whose body starts with u64 bytes and u64 offset.
func mapShared(m *message, limit uint64) ([]byte, error) {
	if off := le.Uint64(m.body[8:]); off != 0 {
		return nil, invalid("shared memory at offset %d of its file is not supported", off)
	}
	return mapSealed(m.fds[0], le.Uint64(m.body), limit)
}

func (s *session) setLog(m *message) error {
	b, err := mapShared(m, logBytes(s.d.cfg.MemoryBytes))
	if err != nil {
		return err
	}
	s.change(func() { s.log, b = b, s.log })
	return errors.Join(unmap(b), m.reply(s.conn, u64(0)))
}

// dirty returns the log in which writes to the guest's memory must be marked. The caller must hold
// s.access.
func (s *session) dirty() dirtyLog {
	if s.features&featureLogAll == 0 {
		return nil
	}
	return s.log
}

// getInflight replies with a new in-flight region.
//
//	0  u64 bytes   8  u64 offset   16  u16 queues   18  u16 entries of each
func (s *session) getInflight(m *message) error {
	if queues, entries := le.Uint16(m.body[16:]), le.Uint16(m.body[18:]); queues > queuesMax || entries > ringMax {
		return invalid("%d virtqueues of %d entries; the limits are %d and %d", queues, entries, queuesMax, ringMax)
	}
	fd, err := newInflight()
	if err != nil {
		return err
	}
	le.PutUint64(m.body, inflightBytes)
	le.PutUint64(m.body[8:], 0)
	return errors.Join(m.reply(s.conn, m.body, fd), unix.Close(fd))
}

func (s *session) setInflight(m *message) error {
	if s.running() || le.Uint64(m.body) != inflightBytes {
		return invalid("an in-flight region must have %d bytes, and must be set while the virtqueues are stopped", inflightBytes)
	}
	b, err := mapShared(m, inflightBytes)
	if err != nil {
		return err
	}
	s.change(func() { s.inflight, b = b, s.inflight })
	return unmap(b)
}

// fail stops the device until its virtqueues are restarted. Requests that were taken still complete.
func (s *session) fail(why error) {
	if s.broken.Swap(true) {
		return
	}
	s.d.update(func() { s.d.trouble = fmt.Errorf("the device is stopped until the guest resets it: %w", why) })
	s.d.warn("vhost-user: stopped a device with a bad virtqueue", why)
}

// cut stops all use of shared memory, and only then closes the socket. QEMU takes a closed socket to
// mean that the device has stopped, and may let the guest reuse its buffers.
func (s *session) cut() {
	s.change(func() { s.ended = true })
	err := errors.Join(s.conn.Close(), s.channel.set(-1, true))
	for i := range s.vrings {
		err = errors.Join(err, s.vrings[i].call.set(-1, true))
	}
	if err != nil {
		s.d.warn("vhost-user: cannot close a connection", err)
	}
}

// end releases everything after serve, and waits for the operations in the volume.
func (s *session) end() {
	s.disconnect()
	err := errors.Join(unmap(s.memory), unmap(s.log), unmap(s.inflight))
	for i := range s.vrings {
		s.stop(&s.vrings[i])
		err = errors.Join(err, s.vrings[i].setKick(-1))
	}
	if err != nil {
		s.d.warn("vhost-user: cannot release a connection", err)
	}
}
