// This file performs a large read or write for which the server has no memory. Its pieces follow one another,
// and the connection has no other request meanwhile.

package server

import (
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/status"
)

// pieceBytes is a multiple of the block size. Pieces end at multiples of it, so that none splits a block.
const pieceBytes = 256 << 10

// series is a request that is performed in pieces.
type series struct {
	whole  nbd.Request
	chunks bool        // each piece of a read gets a header of its own
	failed status.Kind // of the last piece; guarded by c.mu while that is in flight
}

// takeInPieces performs a request, unless kind refuses it, and answers it.
func (c *conn) takeInPieces(req nbd.Request, kind status.Kind) error {
	s, at := &series{whole: req, chunks: c.validator.Structured && req.Flags&nbd.CmdDF == 0, failed: kind}, c.readAt
	c.stopReading()
	c.mu.Lock()
	if c.leaving == leaveRefusing {
		s.failed = status.Shutdown
	}
	c.mu.Unlock()
	rest := req
	if req.Type == nbd.CmdCache { // only a hint
		rest.Len = 0
	}
	for rest.Len > 0 && s.failed == status.OK {
		piece := rest
		piece.Len = min(rest.Len, pieceBytes-uint32(rest.Off%pieceBytes))
		if err := c.performPiece(s, piece); err != nil {
			return err
		}
		rest.Off, rest.Len = rest.Off+uint64(piece.Len), rest.Len-piece.Len
	}
	if req.Type == nbd.CmdRead && s.failed != status.OK && !s.chunks && req.Len-rest.Len > pieceBytes-uint32(req.Off%pieceBytes) {
		return status.Errorf(s.failed, "a read has failed after its reply had begun: %v", s.failed)
	}
	if _, err := c.reserve(0); err != nil {
		return err
	}
	r := c.newRequest(rest, 0)
	if req.Type == nbd.CmdWrite {
		if err := c.payload(r, false); err != nil {
			c.release(r)
			return err
		}
	}
	if r.req, r.at, r.failed = req, at, s.failed; req.Type != nbd.CmdRead || s.failed != status.OK {
		r.answer(s.failed)
	}
	c.answered = append(c.answered, r)
	return nil
}

// performPiece returns when a piece has ended, and its data was sent.
func (c *conn) performPiece(s *series, piece nbd.Request) error {
	if _, err := c.reserve(int(piece.Len)); err != nil {
		return err
	}
	r := c.newRequest(piece, int(piece.Len))
	if r.series = s; piece.Type == nbd.CmdWrite {
		if err := c.payload(r, true); err != nil {
			c.release(r)
			return err
		}
		c.readAt = r.at // the client's timeout runs for the whole request
		c.noteLate()
	}
	r.prepare()
	c.batch = append(c.batch, r)
	_, err := c.await(func() grant {
		if c.requests > 0 {
			return grantNone
		}
		return grantWhole
	})
	return err
}

// answerPiece encodes a piece's part of the reply. Only the data of a read has one.
func (r *request) answerPiece() {
	s, head := r.series, r.head[:0]
	if s.failed = r.failed; r.req.Type != nbd.CmdRead || r.failed != status.OK {
		return
	}
	switch whole := s.whole; {
	case s.chunks && r.req.Off+uint64(r.req.Len) < whole.Off+uint64(whole.Len):
		head = nbd.AppendPartHead(head, whole.Cookie, r.req.Off, r.req.Len)
	case s.chunks:
		head = nbd.AppendDataHead(head, whole.Cookie, r.req.Off, r.req.Len)
	case r.req.Off > whole.Off:
	case r.c.validator.Structured:
		head = nbd.AppendDataHead(head, whole.Cookie, whole.Off, whole.Len)
	default:
		head = nbd.AppendSimple(head, whole.Cookie, 0)
	}
	r.headLen, r.data = len(head), r.op.Data
}
