// This file reads, validates and writes vhost-user messages.

package vhost

import (
	"encoding/binary"
	"errors"
	"io"
	"net"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
)

var le = binary.LittleEndian

// A message is a header and a body, and may carry file descriptors:
//
//	0  u32 request   4  u32 flags   8  u32 bytes of the body
const (
	headerBytes = 12

	flagVersion   = 1 // in the two lowest bits
	flagReply     = 1 << 2
	flagNeedReply = 1 << 3
)

// The requests of a front end.
const (
	getFeatures         = 1
	setFeatures         = 2
	setOwner            = 3
	resetOwner          = 4
	setMemTable         = 5
	setLogBase          = 6
	setVringNum         = 8
	setVringAddr        = 9
	setVringBase        = 10
	getVringBase        = 11
	setVringKick        = 12
	setVringCall        = 13
	setVringErr         = 14
	getProtocolFeatures = 15
	setProtocolFeatures = 16
	getQueueNum         = 17
	setVringEnable      = 18
	setBackendReqFD     = 21
	getConfig           = 24
	getInflightFD       = 31
	setInflightFD       = 32
)

// configChanged is the only request of the back end.
const configChanged = 2

const (
	regionBytes     = 32
	configHeadBytes = 12
	configMax       = 256
)

// shape bounds the body and the file descriptors of a request.
type shape struct{ minBytes, maxBytes, minFDs, maxFDs int }

var shapes = map[uint32]shape{
	getFeatures:         {},
	setFeatures:         {8, 8, 0, 0},
	setOwner:            {},
	resetOwner:          {},
	setMemTable:         {8 + regionBytes, 8 + regionsMax*regionBytes, 1, regionsMax},
	setLogBase:          {16, 16, 1, 1},
	setVringNum:         {8, 8, 0, 0},
	setVringAddr:        {40, 40, 0, 0},
	setVringBase:        {8, 8, 0, 0},
	getVringBase:        {8, 8, 0, 0},
	setVringKick:        {8, 8, 1, 1}, // a queue without a kick descriptor would have to be polled
	setVringCall:        {8, 8, 0, 1},
	setVringErr:         {8, 8, 0, 1},
	getProtocolFeatures: {},
	setProtocolFeatures: {8, 8, 0, 0},
	getQueueNum:         {},
	setVringEnable:      {8, 8, 0, 0},
	setBackendReqFD:     {0, 0, 1, 1},
	getConfig:           {configHeadBytes, configHeadBytes + configMax, 0, 0},
	getInflightFD:       {20, 24, 0, 0},
	setInflightFD:       {20, 24, 1, 1},
}

// message is a request whose body and descriptors have its shape.
type message struct {
	request   uint32
	needReply bool
	body      []byte
	fds       []int // closed after the request, unless its handler has taken them
}

// readMessage reads the next request. After an error, the connection is out of sync.
func readMessage(c *net.UnixConn) (_ *message, err error) {
	m := &message{}
	defer func() {
		if err != nil {
			err = errors.Join(err, m.closeFDs())
		}
	}()
	var head [headerBytes]byte
	if err := m.fill(c, head[:]); err != nil {
		return nil, err
	}
	flags, size := le.Uint32(head[4:]), int64(le.Uint32(head[8:]))
	m.request, m.needReply = le.Uint32(head[:]), flags&flagNeedReply != 0
	want, known := shapes[m.request]
	switch {
	case flags&^flagNeedReply != flagVersion:
		return nil, invalid("request %d has the flags %#x", m.request, flags)
	case !known:
		return nil, status.Errorf(status.Unsupported, "request %d is not supported", m.request)
	case size < int64(want.minBytes) || size > int64(want.maxBytes):
		return nil, invalid("request %d has a body of %d bytes", m.request, size)
	}
	m.body = make([]byte, size)
	if err := m.fill(c, m.body); err != nil {
		return nil, err
	}
	if len(m.fds) < want.minFDs || len(m.fds) > want.maxFDs {
		return nil, invalid("request %d has %d file descriptors", m.request, len(m.fds))
	}
	return m, nil
}

// fill reads all of b, and collects the descriptors that arrive with it.
func (m *message) fill(c *net.UnixConn, b []byte) error {
	oob := make([]byte, unix.CmsgSpace(4*regionsMax))
	for len(b) > 0 {
		n, oobn, flags, _, err := c.ReadMsgUnix(b, oob)
		if err != nil {
			return err
		}
		controls, err := unix.ParseSocketControlMessage(oob[:oobn])
		for i := range controls {
			fds, perr := unix.ParseUnixRights(&controls[i])
			m.fds, err = append(m.fds, fds...), errors.Join(err, perr)
		}
		switch {
		case err != nil:
			return err
		case flags&unix.MSG_CTRUNC != 0 || len(m.fds) > regionsMax:
			return invalid("a message has more than %d file descriptors, or this process has none left", regionsMax)
		case n == 0:
			return io.EOF
		}
		b = b[n:]
	}
	return nil
}

// takeFD passes the message's descriptor to the caller. It returns -1 if there is none.
func (m *message) takeFD() int {
	if len(m.fds) == 0 {
		return -1
	}
	fd := m.fds[0]
	m.fds = m.fds[1:]
	return fd
}

func (m *message) closeFDs() (err error) {
	for len(m.fds) > 0 {
		err = errors.Join(err, unix.Close(m.takeFD()))
	}
	return err
}

func encode(request, flags uint32, body []byte) []byte {
	b := le.AppendUint32(le.AppendUint32(nil, request), flagVersion|flags)
	return append(le.AppendUint32(b, uint32(len(body))), body...)
}

// reply answers a request, with a file descriptor if any is given.
func (m *message) reply(c *net.UnixConn, body []byte, fds ...int) error {
	m.needReply = false
	var oob []byte
	if len(fds) > 0 {
		oob = unix.UnixRights(fds...)
	}
	b := encode(m.request, flagReply, body)
	n, _, err := c.WriteMsgUnix(b, oob, nil)
	if err == nil && n < len(b) {
		err = io.ErrShortWrite
	}
	return err
}

func u64(v uint64) []byte { return le.AppendUint64(nil, v) }

func invalid(format string, args ...any) error { return status.Errorf(status.Invalid, format, args...) }
