// This file implements the user-space switch, which forwards packets and applies faults to them.

package hub

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

// urgent is the nice value of the switch's threads, so that a busy machine does not look like a
// slow network.
const urgent = -15

// serve forwards a node's packets until the hub closes.
func (h *Hub) serve(from *Node) {
	runtime.LockOSThread()                             // never unlocked, so that the thread and its priority end together
	_ = unix.Setpriority(unix.PRIO_PROCESS, 0, urgent) // without the privilege, it keeps the normal priority
	b := make([]byte, cardMTU+64)
	for {
		n, err := unix.Read(from.card, b)
		switch {
		case err == nil:
			if to := h.owner(b[:n]); to != nil {
				h.send(from, to, b[:n])
			}
		case errors.Is(err, unix.EINTR):
		case !errors.Is(err, unix.EAGAIN) || h.wait(from.card):
			return
		}
	}
}

// wait blocks until the NIC is readable. It returns true if the hub has closed.
func (h *Hub) wait(card int) (ended bool) {
	fds := []unix.PollFd{{Fd: int32(card), Events: unix.POLLIN}, {Fd: int32(h.bell), Events: unix.POLLIN}}
	_, err := unix.Poll(fds, -1)
	return err != nil && !errors.Is(err, unix.EINTR) || fds[1].Revents != 0
}

// owner returns a packet's destination node, or nil if it is not IPv4 or the address is unknown.
func (h *Hub) owner(packet []byte) *Node {
	if len(packet) < 20 || packet[0]>>4 != 4 {
		return nil
	}
	addr := netip.AddrFrom4([4]byte(packet[16:20]))
	for _, n := range h.all() {
		if n.addr == addr {
			return n
		}
	}
	return nil
}

// send forwards a packet, applying the faults of its path.
func (h *Hub) send(from, to *Node, packet []byte) {
	key := [2]string{from.Name, to.Name}
	h.mu.Lock()
	w, p := h.way(key), h.pipe[key]
	if w == (Way{}) {
		h.mu.Unlock()
		to.give(packet)
		return
	}
	defer h.mu.Unlock()
	if w.Reset {
		if r := reset(packet); r != nil {
			from.give(r)
		}
		return
	}
	if w.Cut || w.MaxBytes > 0 && len(packet) > w.MaxBytes || w.Lost > 0 && h.rng.Float64() < w.Lost {
		return
	}
	if p == nil {
		p = &pipe{queue: make(chan late, queueMax), done: make(chan struct{})}
		h.pipe[key] = p
		go p.pass(h.open)
	}
	due := time.Now()
	if w.Rate > 0 {
		if p.free.Before(due) {
			p.free = due
		}
		if p.free.Sub(due) > bufferMost {
			return // as with any router, packet loss signals the limit to the sender
		}
		p.free = p.free.Add(time.Duration(len(packet)) * time.Second / time.Duration(w.Rate))
		due = p.free
	}
	select {
	case p.queue <- late{due.Add(w.Late), append([]byte(nil), packet...), to}:
	default: // the queue is full
	}
}

// TCP flags.
const (
	flagSYN = 2
	flagRST = 4
	flagACK = 16
)

// reset builds the RST reply to a TCP packet (RFC 9293, 3.10.7.1). It returns nil for other
// packets.
func reset(packet []byte) []byte {
	head := int(packet[0]&15) * 4
	if packet[9] != 6 || len(packet) < head+20 || packet[head+13]&flagRST != 0 {
		return nil
	}
	tcp := packet[head:]
	r := make([]byte, 40)
	r[0], r[8], r[9] = 4<<4|5, 64, 6
	binary.BigEndian.PutUint16(r[2:], 40)
	copy(r[12:16], packet[16:20])
	copy(r[16:20], packet[12:16])
	binary.BigEndian.PutUint16(r[10:], sum(r[:20], 0))
	t := r[20:]
	copy(t[0:2], tcp[2:4])
	copy(t[2:4], tcp[0:2])
	t[12] = 5 << 4
	if tcp[13]&flagACK != 0 {
		copy(t[4:8], tcp[8:12]) // the sequence number that the peer expects
		t[13] = flagRST
	} else {
		n := uint32(len(tcp) - int(tcp[12]>>4)*4)
		if tcp[13]&flagSYN != 0 {
			n++
		}
		binary.BigEndian.PutUint32(t[8:], binary.BigEndian.Uint32(tcp[4:])+n)
		t[13] = flagRST | flagACK
	}
	pseudo := uint32(6 + 20)
	for i := 12; i < 20; i += 2 {
		pseudo += uint32(binary.BigEndian.Uint16(r[i:]))
	}
	binary.BigEndian.PutUint16(t[16:], sum(t, pseudo))
	return r
}

// sum computes the IP and TCP checksum.
func sum(b []byte, s uint32) uint16 {
	for i := 0; i+1 < len(b); i += 2 {
		s += uint32(binary.BigEndian.Uint16(b[i:]))
	}
	for s>>16 != 0 {
		s = s&0xffff + s>>16
	}
	return ^uint16(s)
}
