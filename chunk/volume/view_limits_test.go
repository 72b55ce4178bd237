package volume

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
)

// The view of a tenant's snapshot has the limits of its volume, and follows their changes.
func TestSnapshotViewHasItsTenantsLimits(t *testing.T) {
	o, _, _ := cloned(t, 3)
	states := func(tenant string, iops uint64) []*pb.OriginState {
		v := proto.CloneOf(o.known())
		v.Tenant, v.Qos = tenant, &pb.Qos{IopsMax: iops, IopsMin: 1}
		return []*pb.OriginState{{Volume: v, SizeBytes: testSize, Chunks: o.chunks}}
	}
	w := newWorld(t, 3)
	w.vol.Members = nil
	e, err := New(w.now, Config{Host: "host-1", Volume: w.known(), Origins: states("acme", 100), ReadOnly: true}, &w.out)
	if err != nil {
		t.Fatal(err)
	}
	if !e.throttle.on || !proto.Equal(e.throttle.qos, &pb.Qos{IopsMax: 100}) {
		t.Errorf("the view has the limits %v", e.throttle.qos)
	}
	if err := e.takeOrigins(states("", 100), nil); err != nil || e.throttle.on {
		t.Errorf("without a tenant the view has the limits %v: %v", e.throttle.qos, err)
	}
}
