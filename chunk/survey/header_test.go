package survey

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

func TestHeaderSearchSkipsAChunkWithTooManyEntries(t *testing.T) {
	h, err := FindHeader(&pb.Volume{Id: 1}, nil, nil, func(q *wire.Request) (*wire.Reply, error) {
		if q.Chunk == 0 {
			return &wire.Reply{Digests: []uint64{7, 1}}, nil
		}
		return nil, status.New(status.TooBig, "too many entries")
	})
	if h != nil || err != nil {
		t.Errorf("%v, %v", h, err)
	}
}
