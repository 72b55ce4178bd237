// This file implements the gateway's event loop.

package main

import (
	"errors"
	"net"
	"slices"

	"golang.org/x/sys/unix"
)

// replica is the gateway's view of a replica process.
type replica struct {
	*link
	completed uint64 // frames
}

func (r *replica) receive() {
	if !r.fill() {
		check(errors.New("a replica process has exited"))
	}
	for b := r.nextRecord(); b != nil; b = r.nextRecord() {
		r.completed = order.Uint64(b)
	}
}

// pending is a request that is complete once both replicas have completed that many frames.
type pending struct{ frames, cookie uint64 }

// gateway holds the local replica, and sends writes to the other two.
type gateway struct {
	size     uint64
	log      *log
	direct   *directReader // nil if the log is a file
	replicas [2]*replica
	frames   uint64 // created so far
	unsent   []byte // frames
	flush    bool   // the current batch of requests includes a flush
	pending  []pending
}

// serve handles a client until it disconnects.
func (g *gateway) serve(conn *net.UnixConn) {
	if negotiate(conn, g.size) != nil {
		check(conn.Close())
		return
	}
	check(conn.SetWriteBuffer(512 << 10))
	c := &client{socket: newSocket(conn)}
	fds := []int{g.replicas[0].fd, g.replicas[1].fd, c.fd}
	if g.direct != nil {
		fds = append(fds, g.direct.signal)
	}
	poll := newPoller(fds...)
	for connected := true; connected; g.finishBatch(c) {
		for _, e := range poll.wait() {
			switch {
			case int(e.Fd) < len(g.replicas):
				g.replicas[e.Fd].receive()
			case fds[e.Fd] == c.fd:
				connected = c.fill() && c.handleRequests(g)
			default:
				g.direct.poll(c)
			}
		}
	}
	for g.direct != nil && g.direct.inFlight > 0 {
		g.direct.collect(c, 1)
	}
	g.pending = nil
	check(errors.Join(unix.Close(poll.fd), unix.Close(c.fd)))
}

func (g *gateway) beginFrame(block uint64) {
	g.unsent = order.AppendUint64(g.unsent, block)
	g.frames++
}

// write replicates whole blocks.
func (g *gateway) write(block uint64, data []byte) {
	for b := range slices.Chunk(data, blockBytes) {
		sum := checksum(b)
		g.beginFrame(block)
		g.unsent = append(order.AppendUint32(g.unsent, sum), b...)
		g.log.add(block, sum, b)
		if len(g.unsent) >= recordBytes {
			g.sendFrames()
		}
		block++
	}
}

// await replies to a request once all earlier writes are replicated, and synced if flush is set.
func (g *gateway) await(cookie uint64, flush bool) {
	if flush {
		g.beginFrame(flushFrame)
		g.flush = true
	}
	g.pending = append(g.pending, pending{g.frames, cookie})
}

func (g *gateway) sendFrames() {
	if len(g.unsent) == 0 {
		return
	}
	for _, r := range g.replicas {
		r.sendRecord(g.unsent)
	}
	g.unsent = g.unsent[:0]
}

// finishBatch sends the frames before it syncs, so that the three syncs overlap.
func (g *gateway) finishBatch(c *client) {
	g.sendFrames()
	if g.flush {
		g.log.sync()
		g.flush = false
	}
	completed, n := min(g.replicas[0].completed, g.replicas[1].completed), 0
	for ; n < len(g.pending) && g.pending[n].frames <= completed; n++ {
		c.reply(g.pending[n].cookie)
	}
	g.pending = slices.Delete(g.pending, 0, n)
	c.sendReplies()
}
