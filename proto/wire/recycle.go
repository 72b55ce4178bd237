// This file recycles requests and replies. A small write would otherwise allocate seven of them, and each
// allocation takes memory that is not in the CPU's cache. Whatever is not recycled is left to the garbage collector.

package wire

import "sync"

var (
	requests = sync.Pool{New: func() any { return new(Request) }}
	replies  = sync.Pool{New: func() any { return new(Reply) }}
)

// NewReply returns a reply with only its kind and ID set.
func NewReply(kind Kind, id uint64) *Reply {
	r := replies.Get().(*Reply)
	r.Kind, r.ID = kind, id
	return r
}

// Recycle is for the last receiver of a reply. Slices taken from the reply stay valid.
func (r *Reply) Recycle() {
	*r = Reply{}
	replies.Put(r)
}

// Recycle is for the one who has decoded a request. It also takes back Sums.
func (q *Request) Recycle() {
	*q = Request{Sums: q.Sums[:0]}
	requests.Put(q)
}
