package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestDefaultReplicasWithATiebreaker(t *testing.T) {
	for _, want := range []struct {
		hosts               int
		format, has, wanted uint32
	}{{1, Format, 1, 2}, {2, Format, 2, 0}, {3, Format, 3, 0}, {2, 6, 2, 3}} {
		c := young(t, want.hosts, want.format)
		c.raw(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Audit: true, Tiebreaker: true}}})
		cmd := create("v")
		cmd.GetCreateVolume().Replicas = 0
		c.ok(cmd)
		c.copies("v", want.has, want.wanted)
	}
}
