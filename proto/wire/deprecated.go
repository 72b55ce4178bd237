package wire

import "github.com/cairnstore/cairn/proto/status"

// Former names of constants.
//
// Deprecated: Use [FlagBackfill] and [MaxGenerations].
const (
	FlagFilled = FlagBackfill
	MaxLives   = MaxGenerations
)

// Fail answers each request with the same status.
//
// Deprecated: Pass the replies to the [Sink] yourself.
func Fail(sink Sink, reqs []*Request, k status.Kind, detail string) {
	out := make([]*Reply, len(reqs))
	for i, q := range reqs {
		out[i] = &Reply{Kind: q.Kind, ID: q.ID, Status: k, Detail: detail}
	}
	sink.Replies(out)
}
