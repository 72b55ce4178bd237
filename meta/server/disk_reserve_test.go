package server

import (
	"fmt"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// sickDisk is the disk of one node. The zero value is healthy.
type sickDisk struct {
	raft.LogStore
	left   atomic.Int64 // free bytes; 0: plenty; negative: the query fails
	failed atomic.Bool  // writes to the log fail
}

func (d *sickDisk) configure(c *Config) {
	c.logs = func(l raft.LogStore) raft.LogStore { d.LogStore = l; return d }
	c.free = func(string) (uint64, error) {
		switch left := d.left.Load(); {
		case left < 0:
			return 0, syscall.EIO
		case left > 0:
			return uint64(left), nil
		}
		return 1 << 30, nil
	}
}

func (d *sickDisk) StoreLogs(entries []*raft.Log) error {
	if d.failed.Load() {
		return syscall.EDQUOT
	}
	return d.LogStore.StoreLogs(entries)
}

func TestLeaderThatCannotCommitStepsAside(t *testing.T) {
	for name, fault := range map[string]func(d *sickDisk){
		"nearly full":   func(d *sickDisk) { d.left.Store(40 << 20) },
		"full":          func(d *sickDisk) { d.left.Store(1) },
		"no statistics": func(d *sickDisk) { d.left.Store(-1) },
		"writes fail":   func(d *sickDisk) { d.failed.Store(true) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var disks [3]sickDisk
			tr := newTrio(t, func(i int, c *Config) { disks[i].configure(c) })
			ctx, c := tr.ctx(), tr.client()
			hostUp(t, ctx, c, 1)
			sick := tr.leader()
			fault(&disks[sick])
			until(t, func() string {
				_, err := c.Do(ctx, &pb.Command{Op: &pb.Command_Note{Note: &pb.Note{What: "a change"}}})
				if s := tr.nodes[sick]; err != nil || s.node().Leader || !s.trans.abstains() {
					return fmt.Sprintf("the node is a %s, abstains: %v; a command: %v", s.node().State, s.trans.abstains(), err)
				}
				return ""
			})
			disks[sick].left.Store(0)
			disks[sick].failed.Store(false)
			until(t, func() string {
				if tr.nodes[sick].trans.abstains() {
					return "the node abstains although its disk has recovered"
				}
				return ""
			})
		})
	}
}

// A node with little space leads if it alone has the complete log.
func TestNearlyFullNodeLeadsIfItMust(t *testing.T) {
	t.Parallel()
	var disks [3]sickDisk
	tr := newTrio(t, func(i int, c *Config) { disks[i].configure(c) })
	ctx, c := tr.ctx(), tr.client()
	hostUp(t, ctx, c, 1)
	tr.agree()
	tr.stop(1)
	must(t, ctx, c, create("missed"))
	disks[2].left.Store(40 << 20)
	tr.stop(0)
	tr.start(1)
	must(t, ctx, c, &pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: "missed"}}})
}

// If no other node can take over, guests use the reserve and then wait. Gateways of earlier
// releases retry only what is Unavailable.
func TestFullMetadataDiskMakesGuestsWait(t *testing.T) {
	var disk sickDisk
	s, err := solo(t, t.TempDir(), disk.configure)
	if err != nil {
		t.Fatal(err)
	}
	for _, cmd := range []*pb.Command{
		{Op: &pb.Command_Allocate{}}, {Op: &pb.Command_ChargeChunks{}}, {Op: &pb.Command_BeginRekey{}}, {Op: &pb.Command_RecordKeys{}},
		{Op: &pb.Command_OpenSession{}, Owner: "host/host-1"},
	} {
		for left, want := range map[int64]status.Kind{40 << 20: status.OK, 15 << 20: status.Unavailable, -1: status.Unavailable} {
			disk.left.Store(left)
			if err := s.checkFree(cmd); status.Of(err) != want {
				t.Errorf("%T with %d bytes left is %v: %v", cmd.Op, left, status.Of(err), err)
			}
		}
	}
	disk.left.Store(40 << 20)
	if err := s.checkFree(&pb.Command{Op: &pb.Command_LockObject{}}); err != nil {
		t.Errorf("the lock of a conditional delete: %v", err)
	}
	disk.left.Store(15 << 20)
	if err := s.checkFree(&pb.Command{Op: &pb.Command_OpenSession{}, Owner: "user/ann"}); status.Of(err) != status.NoSpace {
		t.Errorf("a user's session: %v", err)
	}
}

func TestFullDiskDoesNotExcuseHungLeader(t *testing.T) {
	t.Parallel()
	var disk sickDisk
	s, err := solo(t, t.TempDir(), func(c *Config) { disk.configure(c); c.tick = 100 * time.Millisecond })
	if err != nil {
		t.Fatal(err)
	}
	disk.left.Store(1)
	defer s.flight.begin()()
	until(t, func() string {
		if status.Of(s.Err()) != status.IO {
			return "the node keeps running"
		}
		return ""
	})
}

func TestTiebreakerPassesOverFullNode(t *testing.T) {
	node := func(id string, free uint64) *pb.NodeReply {
		return &pb.NodeReply{Id: id, State: "follower", ReachesVoters: true, FreeBytes: free}
	}
	self := &pb.NodeReply{Id: "self", Leader: true, FreeBytes: 1 << 30}
	if got := new(tiebreak).next(self, []*pb.NodeReply{node("a", 40<<20), node("b", 1<<29)}, true); got.GetId() != "b" {
		t.Errorf("it elects %q", got.GetId())
	}
}

// The watchdog must not take commits that wait for stalled followers for a hang of the leader's disk.
func TestLeaderKnowsThatItsFollowersAreStalled(t *testing.T) {
	t.Parallel()
	tr := newTrio(t, func(int, *Config) {})
	leader, why := tr.nodes[tr.leader()], "it has reached its limit of open files"
	for _, stalled := range []*string{&why, nil} {
		until(t, func() string {
			for _, s := range tr.nodes {
				if s != leader {
					s.stalled.Store(stalled)
				}
			}
			if leader.peerFree(leader.nodes(leader.ctx)); leader.peersFull() != (stalled != nil) {
				return "the leader has not noticed the change"
			}
			return ""
		})
	}
}
