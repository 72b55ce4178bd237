package gateway

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The host that last served a volume may be the only one that can repair it.
func TestMaintenanceStartsForVolumeFencedOnThisHost(t *testing.T) {
	r := newRig(t, "", state.Format)
	v := r.attach()
	r.write(v, 1, 7)
	r.meta.ok(&pb.Command{Op: &pb.Command_ForceDetach{ForceDetach: &pb.ForceDetach{VolumeId: uint64(v.id), Epoch: uint32(v.epoch)}}})
	r.g.fenced(v, "it was detached by force")
	before := r.volume().Epoch
	r.g.maintain([]string{"v"})
	r.until("a maintenance session attaches the volume", func() bool { return r.volume().Epoch > before })
}

// addStuck creates detached volumes whose repair cannot finish: they lack a replica that no store
// takes.
func (r *rig) addStuck(n int) (names []string) {
	other := ids.StoreID{2}
	r.meta.ok(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "h2", DataAddr: "h2:1"}}}})
	r.meta.ok(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: other[:], Incarnation: 1, Host: "h2", CapacityBytes: 1 << 40}}}})
	r.inject(faults{command: func(cmd *pb.Command) error {
		if cmd.GetMoveChunks() != nil {
			return status.New(status.NoSpace, "no store can take another replica")
		}
		return nil
	}})
	for i := range n {
		name := fmt.Sprint("stuck-", i)
		r.meta.ok(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: name, SizeBytes: 1 << 20, ChunkBytes: 1 << 20, Replicas: 1}}})
		v, err := r.g.Attach(r.patience(), name, false)
		r.must(err)
		r.must(v.WaitServing(r.patience()))
		r.write(v, 0, 7)
		r.must(r.g.Detach(r.patience(), name, false))
		r.meta.ok(&pb.Command{Op: &pb.Command_SetReplicas{SetReplicas: &pb.SetReplicas{Volume: name, Replicas: 2}}})
		names = append(names, name)
	}
	return names
}

// underRepair counts the named volumes that a maintenance session holds.
func (r *rig) underRepair(names ...string) (n int) {
	r.meta.mu.Lock()
	defer r.meta.mu.Unlock()
	for _, name := range names {
		if state.VolumeByName(r.meta.kv, name).Maintenance {
			n++
		}
	}
	return n
}

// A drain that cannot finish must not keep other volumes degraded.
func TestStuckRepairsDoNotBlockOthers(t *testing.T) {
	t.Parallel()
	r := newRig(t, "", state.Format)
	stuck := r.addStuck(2)
	r.g.maintain(stuck)
	r.until("the stuck volumes are attached", func() bool { return r.underRepair(stuck...) == 2 })
	r.until("another volume gets a session", func() bool {
		r.g.maintain([]string{"v"})
		return r.volume().Epoch > 0
	})
	if n := r.underRepair(stuck...); n != 2 {
		t.Errorf("%d of the 2 stuck volumes still have their session", n)
	}
}

// pretendRepairs adds sessions that last made progress at the given time, and later ones after it.
func (r *rig) pretendRepairs(n int, advanced time.Duration, ended func(i int)) {
	r.g.mu.Lock()
	defer r.g.mu.Unlock()
	for i := range n {
		r.g.maintained[fmt.Sprint("other-", i)] = &repairSession{advanced: advanced + time.Duration(i), end: func() { ended(i) }}
	}
}

func TestStalledRepairMakesRoom(t *testing.T) {
	r := newRig(t, "", state.Format)
	var ended []int
	r.pretendRepairs(maintainKept, linux.SinceBoot()-2*maintainStall, func(i int) { ended = append(ended, i) })
	r.g.maintain([]string{"v"})
	r.until("the volume gets a session", func() bool { return r.volume().Epoch > 0 })
	if !slices.Equal(ended, []int{0}) {
		t.Errorf("sessions %v were ended, want only the first", ended)
	}
}

func TestHeartbeatReportsActiveRepairs(t *testing.T) {
	r := newRig(t, "", state.Format)
	var active atomic.Uint32
	r.inject(faults{renew: func(_ context.Context, req *pb.RenewRequest) { active.Store(req.RepairsActive) }})
	r.pretendRepairs(5, linux.SinceBoot()-2*maintainStall, nil)
	r.pretendRepairs(2, linux.SinceBoot()+time.Hour, nil)
	r.until("two of five sessions are reported", func() bool { return active.Load() == 2 })
}
