// This file splits a byte stream into frames and defines the flow-control cost of requests.

package stream

import (
	"io"

	"github.com/cairnstore/cairn/chunk/internal/buffers"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Size limits of a reader's buffer. The buffer doubles while reads fill it, grows to fit any legal
// frame, and shrinks again after a series of small reads.
const (
	minBuffer   = 16 << 10
	maxBuffer   = 256 << 10
	shrinkAfter = 256 // consecutive small reads
)

// largeData is the size from which the data of a read's reply is received into the buffer that the reply will own.
const largeData = 128 << 10

// MaxFrame is the size of the largest frame.
const MaxFrame = wire.HeaderBytes + wire.MaxTaggedBody + wire.MaxData

// Reader cuts a byte stream into frames.
//
//	0 ≤ begin ≤ end ≤ len(buf) ≤ max(maxBuffer, one frame)
type Reader struct {
	src        io.Reader
	buf        []byte
	begin, end int
	limit      int    // size of the largest frame accepted
	want       int    // bytes that the frame at begin takes in buf, once its header is known
	data       []byte // of that frame, if it is not in buf; see largeData
	got        int    // bytes of data that have arrived
	small      int    // consecutive reads that used less than a quarter of buf
	full       bool
	chains     wire.Chains // of the requests that were decoded
}

// NewReader returns a reader of src.
func NewReader(src io.Reader) *Reader {
	return &Reader{src: src, buf: make([]byte, minBuffer), limit: MaxFrame}
}

// Limit rejects frames larger than n bytes from now on, before memory is allocated for them. This
// keeps a peer from claiming more memory than its handshake needs.
func (r *Reader) Limit(n int) { r.limit = n }

// Frame is one frame. Body and Data are valid until the next Fill.
type Frame struct {
	wire.Header
	Body, Data []byte
	chains     *wire.Chains
	pooled     bool // Data is not part of the reader's buffer
}

// Next returns the next complete frame in the buffer, or false if Fill must read more. After an
// error the stream is unusable.
func (r *Reader) Next() (Frame, bool, error) {
	b := r.buf[r.begin:r.end]
	if len(b) < wire.HeaderBytes || len(b) < r.want || r.got < len(r.data) {
		return Frame{}, false, nil
	}
	h, err := wire.ParseHeader(b)
	if err != nil {
		return Frame{}, false, err
	}
	n := wire.HeaderBytes + h.BodyLen + h.DataLen
	if n > r.limit {
		return Frame{}, false, status.Errorf(status.TooBig, "frame of %d bytes exceeds the limit of %d", n, r.limit)
	}
	body := wire.HeaderBytes + h.BodyLen
	switch {
	case r.data != nil:
		f := Frame{h, b[wire.HeaderBytes:body:body], r.data, &r.chains, true}
		r.begin, r.want, r.data, r.got = r.begin+body, 0, nil, 0
		return f, true, nil
	case len(b) >= n:
		r.begin, r.want = r.begin+n, 0
		return Frame{h, b[wire.HeaderBytes:body:body], b[body:n:n], &r.chains, false}, true, nil
	case h.Kind != wire.Read || h.Flags&wire.FlagReply == 0 || h.DataLen < largeData:
		r.want = n
	case len(b) < body:
		r.want = body
	default:
		r.data = buffers.Get(h.DataLen)
		r.got, r.end, r.want = copy(r.data, b[body:]), r.begin+body, body
	}
	return Frame{}, false, nil
}

// Fill waits for more bytes. It returns io.EOF only if the stream ends between frames.
func (r *Reader) Fill() (err error) {
	var n int
	if r.got < len(r.data) {
		n, err = r.src.Read(r.data[r.got:])
		r.got += n
	} else {
		r.fit()
		n, err = r.src.Read(r.buf[r.end:])
		r.end += n
		r.full = r.end == len(r.buf)
	}
	switch {
	case n > 0:
		return nil // the next read returns any error again
	case err == io.EOF && r.begin < r.end:
		return io.ErrUnexpectedEOF
	case err == nil:
		return io.ErrNoProgress
	}
	return err
}

// fit makes space at the end of the buffer: it moves the unread bytes to the front, and resizes the
// buffer to match its recent use.
func (r *Reader) fit() {
	size := len(r.buf)
	if r.end*4 > size {
		r.small = 0
	} else {
		r.small++
	}
	switch {
	case r.want > size:
		size = max(r.want, minBuffer)
	case r.full && size < maxBuffer:
		size = min(2*size, maxBuffer)
	case r.small >= shrinkAfter && size > minBuffer:
		size, r.small = max(size/4, minBuffer, r.want), 0
	}
	left := r.buf[r.begin:r.end]
	if size != len(r.buf) && len(left) < size {
		r.buf = make([]byte, size)
	} else if r.begin == 0 {
		return
	}
	r.begin, r.end = 0, copy(r.buf, left)
}

// Window is the total Cost that one connection may have outstanding. The client holds back requests
// beyond it and the server stops reading there, so a ping never queues behind bytes that the server
// will not read. A single request may exceed the window.
const Window = 16 << 20

// PingID is the request ID of a connection's own pings. A server that cannot read sends their replies unasked.
const PingID = ^uint64(0)

// Cost returns the server memory that a request takes while it is outstanding: its own size plus
// the maximum size of its reply.
func Cost(q *wire.Request) int {
	n := 512 + len(q.Data) + 4*len(q.Sums) + 16*len(q.Tags) + entryRoom*len(q.Entries)
	switch q.Kind {
	case wire.Read:
		if len(q.Chain) >= wire.FewLayers { // older releases do not count the short ones
			n += 4 * len(q.Chain)
		}
		if q.Flags&wire.FlagNoData == 0 {
			n += int(min(q.Count, wire.MaxIO)) * ids.BlockSize
		}
		if q.Flags&wire.FlagEntries != 0 {
			n += int(min(q.Count, wire.MaxIO)) * entryRoom
		}
	case wire.Newer:
		if q.Count == 0 {
			return n + wire.MaxTaggedBody
		}
		n += int(min(q.Count, wire.MaxEntries)) * entryRoom
	case wire.List:
		n += int(min(q.Count, wire.MaxEntries)) * entryRoom
	case wire.Chunks:
		n += 4096 * 8 // a page of ids
	case wire.Digest:
		n += int(min(q.Count/wire.DigestBlocks+1, wire.MaxBody/8)) * 8
	}
	return n
}

// Request decodes the frame as a request. Its Data aliases the frame. A stream's requests must be
// decoded in order.
func (f *Frame) Request() (*wire.Request, error) {
	q, err := f.chains.DecodeRequest(f.Header, f.Body)
	if err != nil {
		return nil, err
	}
	q.Data = f.Data
	return q, nil
}

// Reply decodes the frame as a reply, which owns its data. It may be called once.
func (f *Frame) Reply() (*wire.Reply, error) {
	r, err := wire.DecodeReply(f.Header, f.Body)
	if err != nil {
		return nil, err
	}
	if len(f.Data)%ids.BlockSize != 0 {
		return nil, status.Errorf(status.Invalid, "%s reply with a partial block", r.Kind)
	}
	if len(f.Data) == 0 {
		return r, nil
	}
	if r.Data, r.Pooled = f.Data, true; !f.pooled {
		r.Data = buffers.Get(len(f.Data))
		copy(r.Data, f.Data)
	}
	return r, nil
}
