// Package virtio stands in for QEMU and a guest in front of a vhost-user-blk back end, for tests and
// benchmarks on machines that cannot run guests at full speed.
//
// A [Machine] owns the guest's memory and sends the messages that QEMU sends. A [Queue] is the
// guest's driver for one virtqueue. The package shares no code with nbd/vhost, and works with
// qemu-storage-daemon too. It trusts its back end.
package virtio

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"

	"golang.org/x/sys/unix"
)

var le = binary.LittleEndian

// The feature bits that a Machine accepts if they are offered.
const (
	FeatureReadOnly = 1 << 5
	FeatureFlush    = 1 << 9
	FeatureEventIdx = 1 << 29

	featureLogAll = 1 << 26
	// several queues, discard, write zeroes, indirect descriptors, protocol features, virtio 1
	otherFeatures = 1<<12 | 1<<13 | 1<<14 | 1<<28 | 1<<30 | 1<<32

	protocolInflight = 1 << 12
	// several queues, dirty log, replies, back-end channel, configuration
	otherProtocol = 1<<0 | 1<<1 | 1<<3 | 1<<5 | 1<<9
)

// The requests of the vhost-user protocol.
const (
	getFeatures, setFeatures, setOwner, setMemTable, setLogBase = 1, 2, 3, 5, 6
	setVringNum, setVringAddr, setVringBase, getVringBase       = 8, 9, 10, 11
	setVringKick, setVringCall, getProtocol, setProtocol        = 12, 13, 15, 16
	setVringEnable, setChannel, getConfig                       = 18, 21, 24
	getInflight, setInflight                                    = 31, 32
)

// userBase is where the guest's memory appears to be in the front end's address space.
const userBase = 0x7f00_0000_0000

// Config describes a Machine.
type Config struct {
	DataBytes int    // memory for the requests' data; a multiple of 8 KiB
	Queues    int    // ≥ 1
	Without   uint64 // features that the guest does not accept
}

// Machine is a guest's memory with its virtqueues, which outlive connections. Its methods must not be
// called concurrently, but each Queue may have a goroutine of its own.
type Machine struct {
	// Memory is indexed by guest address. The back end gets it as two regions, which meet in the
	// middle of the data.
	Memory   []byte
	Data     int // the address of Config.DataBytes bytes that are free for requests
	Queues   []*Queue
	Features uint64 // negotiated

	cfg      Config
	fds      []int // all that Close closes
	memory   int
	conn     *net.UnixConn
	err      error // the first error on conn
	protocol uint64
	channel  int
	inflight int // -1: none yet
	region   []byte
	log      []byte // nil unless writes are logged
}

// New returns a machine with empty virtqueues. The caller must close it.
func New(cfg Config) (_ *Machine, err error) {
	m := &Machine{cfg: cfg, Data: cfg.Queues * queueBytes, inflight: -1}
	m.Memory, m.memory, err = m.share(m.Data + cfg.DataBytes)
	for i := 0; err == nil && i < cfg.Queues; i++ {
		q := &Queue{m: m, base: i * queueBytes}
		for _, fd := range []*int{&q.kick, &q.Call} {
			if err == nil {
				*fd, err = m.keep(unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK))
			}
		}
		m.Queues = append(m.Queues, q)
	}
	if err != nil {
		return nil, errors.Join(err, m.Close())
	}
	return m, nil
}

// keep leaves a new descriptor to Close.
func (m *Machine) keep(fd int, err error) (int, error) {
	if err == nil {
		m.fds = append(m.fds, fd)
	}
	return fd, err
}

// share maps a new memfd that is sealed against shrinking.
func (m *Machine) share(size int) (b []byte, fd int, err error) {
	if fd, err = m.keep(unix.MemfdCreate("guest", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)); err != nil {
		return nil, 0, err
	}
	if err = unix.Ftruncate(fd, int64(size)); err == nil {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, unix.F_SEAL_SHRINK)
	}
	if err == nil {
		b, err = unix.Mmap(fd, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	}
	return b, fd, err
}

// Close disconnects and frees the memory.
func (m *Machine) Close() error {
	err := m.Disconnect()
	for _, fd := range m.fds {
		err = errors.Join(err, unix.Close(fd))
	}
	for _, b := range [][]byte{m.Memory, m.log} {
		if b != nil {
			err = errors.Join(err, unix.Munmap(b))
		}
	}
	return err
}

// Disconnect closes the connection, if there is one, without stopping the device.
func (m *Machine) Disconnect() (err error) {
	if m.conn != nil {
		err = m.conn.Close()
	}
	m.conn = nil
	return err
}

// Use takes a new connection without a handshake, as QEMU does once it has missed a disconnect.
func (m *Machine) Use(conn *net.UnixConn) error {
	err := m.Disconnect()
	m.conn, m.err = conn, nil
	return err
}

// Connect takes a new connection, negotiates, and starts the device.
func (m *Machine) Connect(conn *net.UnixConn) error {
	if err := m.Use(conn); err != nil {
		return err
	}
	m.Features = m.number(getFeatures) & (FeatureReadOnly | FeatureFlush | FeatureEventIdx | otherFeatures) &^ m.cfg.Without
	m.protocol = m.number(getProtocol) & (protocolInflight | otherProtocol)
	m.send(setProtocol, words(m.protocol))
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	m.channel, m.fds = pair[0], append(m.fds, pair[0])
	m.send(setChannel, nil, pair[1])
	m.send(setOwner, nil)
	return errors.Join(unix.Close(pair[1]), m.Start())
}

// Start starts the device, and returns when the back end has handled that.
func (m *Machine) Start() error {
	m.send(setFeatures, words(m.Features))
	if m.protocol&protocolInflight != 0 {
		if m.inflight < 0 {
			m.send(getInflight, words(0, 0, uint64(len(m.Queues))|Entries<<16))
			m.region, m.inflight = m.receive(getInflight)
		}
		m.send(setInflight, m.region, m.inflight)
	}
	all, low := uint64(len(m.Memory)), uint64(m.Data+m.cfg.DataBytes/2)
	m.send(setMemTable, words(2, 0, low, userBase, 0, low, all-low, userBase+low, low), m.memory, m.memory)
	for i, q := range m.Queues {
		n := uint64(i)
		m.send(setVringNum, words(n|Entries<<32))
		m.send(setVringBase, words(n|uint64(q.usedIndex())<<32))
		m.setAddresses(n, 0)
		m.send(setVringCall, words(n), q.Call)
		m.send(setVringKick, words(n), q.kick)
		m.send(setVringEnable, words(n|1<<32))
	}
	m.number(getFeatures)
	return m.err
}

func (m *Machine) setAddresses(queue, flags uint64) {
	base := uint64(m.Queues[queue].base)
	if m.Queues[queue].Misplaced {
		base++
	}
	m.send(setVringAddr, words(queue|flags<<32, userBase+base, userBase+base+usedAt, userBase+base+availAt, base+usedAt))
}

// Stop stops the device, and returns the next available index of each virtqueue, or -1 if the back
// end does not know it.
func (m *Machine) Stop() (next []int, err error) {
	for i := range m.Queues {
		m.send(setVringEnable, words(uint64(i)))
	}
	for i := range m.Queues {
		m.send(getVringBase, words(uint64(i)))
		if b, _ := m.receive(getVringBase); len(b) == 8 {
			next = append(next, int(le.Uint32(b[4:])))
		} else {
			next = append(next, -1)
		}
	}
	return next, m.err
}

// Reset stops the device, and forgets its virtqueues and its requests, as a rebooting guest does.
func (m *Machine) Reset() error {
	_, err := m.Stop()
	clear(m.Memory[:m.Data])
	for _, q := range m.Queues {
		*q = Queue{m: m, base: q.base, kick: q.kick, Call: q.Call}
	}
	m.inflight = -1
	return err
}

// SizeBytes reads the disk's size.
func (m *Machine) SizeBytes() (uint64, error) {
	const head, config = 12, 60
	m.send(getConfig, append(words(config<<32), make([]byte, 4+config)...))
	b, _ := m.receive(getConfig)
	if m.err != nil {
		return 0, m.err
	}
	return le.Uint64(b[head:]) * SectorBytes, nil
}

// ConfigChanges returns the number of changes that the back end has announced since the last call.
func (m *Machine) ConfigChanges() (int, error) {
	n, _, err := unix.Recvfrom(m.channel, make([]byte, 100*headerBytes), unix.MSG_DONTWAIT)
	if err == unix.EAGAIN {
		return 0, nil
	}
	return n / headerBytes, err
}

// Log makes the back end log its writes, as for a live migration, and returns the log. It has a bit
// for each page of 4 KiB. It can be called once.
func (m *Machine) Log() (log []byte, err error) {
	var fd int
	if m.log, fd, err = m.share((len(m.Memory)/(64<<12) + 1) * 8); err != nil {
		return nil, err
	}
	m.send(setLogBase, words(uint64(len(m.log)), 0), fd)
	m.receive(setLogBase)
	m.send(setFeatures, words(m.Features|featureLogAll))
	for i := range m.Queues {
		m.setAddresses(uint64(i), 1)
	}
	m.number(getFeatures)
	return m.log, m.err
}

const headerBytes = 12

func words(v ...uint64) (b []byte) {
	for _, w := range v {
		b = le.AppendUint64(b, w)
	}
	return b
}

func (m *Machine) send(request uint32, body []byte, fds ...int) {
	if m.err != nil {
		return
	}
	var oob []byte
	if len(fds) > 0 {
		oob = unix.UnixRights(fds...)
	}
	head := le.AppendUint32(words(uint64(request)|1<<32), uint32(len(body)))
	_, _, m.err = m.conn.WriteMsgUnix(append(head, body...), oob, nil)
}

// receive reads the reply to a request, and its descriptor or -1.
func (m *Machine) receive(request uint32) (body []byte, fd int) {
	if m.err != nil {
		return nil, -1
	}
	head, oob := make([]byte, headerBytes), make([]byte, unix.CmsgSpace(4))
	n, oobn, _, _, err := m.conn.ReadMsgUnix(head, oob)
	if fd = -1; err == nil && oobn > 0 {
		fd, _ = m.keep(int(le.Uint32(oob[unix.CmsgLen(0):])), nil)
	}
	if err == nil && (n != headerBytes || le.Uint32(head) != request) {
		err = fmt.Errorf("got the header %x", head[:n])
	}
	if err == nil {
		body = make([]byte, le.Uint32(head[8:]))
		_, err = io.ReadFull(m.conn, body)
	}
	if err != nil {
		m.err = fmt.Errorf("no reply to vhost-user request %d: %w", request, err)
	}
	return body, fd
}

// number sends a request whose reply is a number.
func (m *Machine) number(request uint32) uint64 {
	m.send(request, nil)
	if b, _ := m.receive(request); len(b) == 8 {
		return le.Uint64(b)
	}
	return 0
}
