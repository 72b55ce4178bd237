package leader

import (
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// leavePlacer records which VMs it is asked to move.
type leavePlacer struct {
	Placer
	asked []string
}

func (p *leavePlacer) Leave(_ *Picture, vms []*pb.VM, _ int) []*pb.BindVM {
	for _, vm := range vms {
		p.asked = append(p.asked, vm.Name)
	}
	return nil
}

// A host that shuts down takes no VMs, and its own leave while it asks for that. All of this ends
// with the first heartbeat of its next process.
func TestHostThatShutsDownIsEvacuated(t *testing.T) {
	kv, do := fleetDoes(t, "h1", "h2")
	placer, now := &leavePlacer{}, time.Hour
	tn := New(Config{State: log{kv}, Placer: placer, Today: func(time.Duration) int64 { return 0 }})
	expect := func(req *pb.RenewRequest, closed bool, leave ...string) {
		t.Helper()
		req.Host, placer.asked = "h1", nil
		tn.recordHeartbeat(req, attachments{}, now)
		tn.evacuate(kv, now)
		if got := state.TakesNothing(tn.picture(kv, now, nil).Hosts[0].Host); got != closed || !slices.Equal(placer.asked, leave) {
			t.Errorf("after {%v}, it takes no VMs: %v, and %v leave", req, got, placer.asked)
		}
	}
	tn.attempts.by = map[string]*attempt{"vm-h1": {from: sourceOf(kv, "h1"), next: now + migrationBackoff.Max}} // a move was cancelled earlier
	expect(&pb.RenewRequest{ShuttingDown: true, Evacuate: true}, true, "vm-h1")
	expect(&pb.RenewRequest{ShuttingDown: true}, true)
	expect(&pb.RenewRequest{}, false)
	do(&pb.Command{Op: &pb.Command_MaintainHost{MaintainHost: &pb.MaintainHost{Host: "h1", Seconds: 60, KeepVms: true}}})
	expect(&pb.RenewRequest{ShuttingDown: true, Evacuate: true}, true)
}
