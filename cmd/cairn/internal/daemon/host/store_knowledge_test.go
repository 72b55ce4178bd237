package host

import (
	"context"
	"testing"

	"github.com/cairnstore/cairn/meta/restores"
	"github.com/cairnstore/cairn/proto/pb"
)

type erasOnly struct {
	registry
	eras *pb.Eras
}

func (m erasOnly) Query(context.Context, *pb.QueryRequest) (*pb.QueryReply, error) {
	return &pb.QueryReply{Eras: m.eras}, nil
}

// The store has seen era 50.
func TestStoreKnowsAFinishedUpgrade(t *testing.T) {
	for _, c := range []struct {
		name            string
		restored        int64
		firstEra        uint64
		serves, reports bool
	}{
		{"reverted", 0, 0, false, true},
		{"reverted, long after a restore", 10, 0, false, true},
		{"reverted, and finished again", 10, 70, true, true},
		{"restored", 60, 0, true, false},
		{"restored, and finished again", 60, 70, true, false},
		{"once restored with a clock that was ahead", 90, 40, true, true},
	} {
		k, meta := &pb.StoreKnowledge{Moments: []*pb.Moment{{Era: 50}}}, erasOnly{}
		if c.firstEra > 0 {
			meta.eras = &pb.Eras{Eras: []*pb.Era{{Id: c.firstEra}}}
		}
		err := checkUnfinished(t.Context(), meta, restores.InMemory(&pb.Lineage{StartedUnixNs: c.restored}, nil), k)
		if (err == nil) != c.serves || (len(k.Moments) > 0) != c.reports {
			t.Errorf("%s: it reports %v: %v", c.name, k.Moments, err)
		}
	}
}
