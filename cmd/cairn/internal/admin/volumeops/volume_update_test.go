package volumeops

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestQoSChangeKeepsUnsetFields(t *testing.T) {
	zero, five, burst := uint64(0), uint64(5), uint32(2000)
	current := &pb.Qos{IopsMax: 1, IopsMin: 2, BytesPerSecondMax: 3, BytesPerSecondMin: 4, BurstMs: 500}
	for _, c := range []struct {
		change        QoSChange
		current, want *pb.Qos
	}{
		{QoSChange{}, current, nil},
		{QoSChange{MinIOPS: &five}, nil, &pb.Qos{IopsMin: 5}},
		{QoSChange{MaxIOPS: &zero, MaxBandwidth: &five}, current, &pb.Qos{IopsMin: 2, BytesPerSecondMax: 5, BytesPerSecondMin: 4, BurstMs: 500}},
		{QoSChange{MinBandwidth: &five, BurstMs: &burst}, current, &pb.Qos{IopsMax: 1, IopsMin: 2, BytesPerSecondMax: 3, BytesPerSecondMin: 5, BurstMs: 2000}},
	} {
		if got := c.change.applyTo(c.current); !proto.Equal(got, c.want) {
			t.Errorf("changing %v gives %v, want %v", c.current, got, c.want)
		}
	}
}
