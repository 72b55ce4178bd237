package gc

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// say formats a Do as one line.
func say(d Do) string {
	var out []string
	switch q := d.Ask.GetQ().(type) {
	case *pb.QueryRequest_Gone:
		out = append(out, fmt.Sprint("gone of ", len(q.Gone.VolumeIds)))
	case *pb.QueryRequest_Waste:
		out = append(out, "waste")
	case *pb.QueryRequest_LayersOf:
		out = append(out, fmt.Sprint("layers of ", len(q.LayersOf.VolumeIds)))
	}
	for _, q := range d.Drop {
		if q.Kind == wire.Layers {
			out = append(out, fmt.Sprintf("volume %d keeps %d layers up to %d", q.Volume, len(q.Entries), q.Layer))
		} else {
			out = append(out, fmt.Sprintf("drop %d/%d", q.Volume, q.Chunk))
		}
	}
	for _, c := range d.Report.GetDroppedCopies().GetCopies() {
		out = append(out, fmt.Sprintf("report %d/%d", c.VolumeId, c.ChunkId))
	}
	if d.Over {
		out = append(out, "over")
	}
	return strings.Join(out, ", ")
}

func expect(t *testing.T, d Do, want string) {
	t.Helper()
	if got := say(d); got != want {
		t.Fatalf("now it wants %q, not %q", got, want)
	}
}

func ok(id uint64) *wire.Reply { return &wire.Reply{ID: id} }

func TestRoundDropsVolumesOrphansAndLayers(t *testing.T) {
	r, do := Begin(ids.StoreID{1}, []ids.VolumeID{9, 7, 8})
	expect(t, do, "gone of 3")
	expect(t, r.Answered(&pb.QueryReply{Gone: []uint64{8}}), "drop 8/0")
	expect(t, r.Dropped([]*wire.Reply{ok(0)}), "waste")
	orphans := &pb.QueryReply{Waste: []*pb.ChunkCopy{{VolumeId: 7, ChunkId: 1}, {VolumeId: 7, ChunkId: 2}}}
	expect(t, r.Answered(orphans), "drop 7/1, drop 7/2")
	expect(t, r.Dropped([]*wire.Reply{ok(1)}), "") // reported only when all drops are durable
	expect(t, r.Dropped([]*wire.Reply{ok(0)}), "report 7/2, report 7/1")
	expect(t, r.Reported(), "waste")
	expect(t, r.Answered(&pb.QueryReply{}), "layers of 3")
	layers := &pb.VolumeLayers{VolumeId: 9, Last: 4, Layers: []*pb.LayerRef{{Id: 2}, {Id: 4}}}
	expect(t, r.Answered(&pb.QueryReply{Layers: []*pb.VolumeLayers{layers}}), "volume 9 keeps 2 layers up to 4")
	expect(t, r.Dropped([]*wire.Reply{ok(0)}), "over")
	if r.Err() != nil {
		t.Fatal(r.Err())
	}
}

// A drop that the store refuses is not reported, and ends the round.
func TestRoundEndsOnStoreError(t *testing.T) {
	r, do := Begin(ids.StoreID{1}, nil)
	expect(t, do, "waste")
	expect(t, r.Answered(&pb.QueryReply{Waste: []*pb.ChunkCopy{{VolumeId: 7, ChunkId: 1}, {VolumeId: 7, ChunkId: 2}}}), "drop 7/1, drop 7/2")
	expect(t, r.Dropped([]*wire.Reply{{ID: 0, Status: status.IO, Detail: "the disk is gone"}, ok(1)}), "report 7/2")
	expect(t, r.Reported(), "over")
	if !errors.Is(r.Err(), status.IO) {
		t.Fatal(r.Err())
	}
}

// Queries and replies stay bounded however many volumes a store has.
func TestRoundQueriesVolumesInBatches(t *testing.T) {
	held := make([]ids.VolumeID, atOnce+1)
	for i := range held {
		held[i] = ids.VolumeID(i + 1)
	}
	r, do := Begin(ids.StoreID{1}, held)
	for _, want := range []string{"gone of 2048", "gone of 1", "waste", "layers of 2048", "layers of 1", "over"} {
		expect(t, do, want)
		if !do.Over {
			do = r.Answered(&pb.QueryReply{})
		}
	}
}
