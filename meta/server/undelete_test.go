package server

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A deleted volume can be undeleted with its chunks until its retention ends. The leader then
// purges it automatically, its name is free, and an undelete fails with a clear error.
func TestUndeleteWorksUntilRetentionEnds(t *testing.T) {
	t.Parallel()
	var shift atomic.Int64 // added to every node's boot clock, in ns
	tr := newTrio(t, func(_ int, c *Config) {
		c.boot = func() time.Duration { return linux.SinceBoot() + time.Duration(shift.Load()) }
	})
	ctx, c := tr.ctx(), tr.client()
	hostUp(t, ctx, c, 1)
	tr.raised()
	must(t, ctx, c, create("v"))
	v := must(t, ctx, c, &pb.Command{Op: &pb.Command_Attach{Attach: attach("v", "host-1", "one")}}).Volume
	allocate(t, ctx, c, 1, &pb.Allocate{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Indices: []uint32{0, 1, 2}, PreferHost: "host-1"})
	must(t, ctx, c, &pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: v.Id, Epoch: v.Epoch}}})
	del := &pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: "v", KeepSeconds: 3600}}}
	back := &pb.Command{Op: &pb.Command_UndeleteVolume{UndeleteVolume: &pb.UndeleteVolume{Volume: "v"}}}
	chunks := func() int {
		t.Helper()
		rep, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: "v"}, WithChunks: true})
		if err != nil {
			t.Fatal(err)
		}
		return len(rep.Chunks)
	}
	gone := func() bool {
		t.Helper()
		rep, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Gone{Gone: &pb.GoneVolumes{VolumeIds: []uint64{v.Id}}}})
		if err != nil {
			t.Fatal(err)
		}
		return len(rep.Gone) == 1
	}

	must(t, ctx, c, del)
	shift.Add(int64(3590 * time.Second))
	must(t, ctx, c, back)
	if n := chunks(); n != 3 || gone() {
		t.Fatalf("undeleted with %d chunks of 3", n)
	}
	must(t, ctx, c, del)
	shift.Add(int64(3601 * time.Second))
	if _, err := c.Do(ctx, back); !errors.Is(err, status.NotFound) || !strings.Contains(err.Error(), "deleted volume") && !strings.Contains(err.Error(), "cannot be undeleted") {
		t.Errorf("undeleted after its time: %v", err)
	}
	until(t, func() string {
		if !gone() {
			return "a volume whose time is over is still there"
		}
		return ""
	})
	if _, err := c.Do(ctx, back); !errors.Is(err, status.NotFound) || !strings.Contains(err.Error(), "deleted volume") {
		t.Errorf("undeleted after it was purged: %v", err)
	}
	must(t, ctx, c, create("v"))
	if n := chunks(); n != 0 {
		t.Errorf("a new volume of that name has %d chunks", n)
	}
	tr.agree()
}

// One wrong clock, even the leader's, changes no date. Two of three do, until they are corrected,
// and a deleted volume still keeps its full retention.
func TestWallClockFollowsMajority(t *testing.T) {
	t.Parallel()
	const ahead = 48 * time.Hour
	var shift [3]atomic.Int64
	tr := newTrio(t, func(i int, c *Config) {
		c.clock = func() time.Time { return time.Now().Add(time.Duration(shift[i].Load())) }
		c.audit = 20 * time.Millisecond
	})
	ctx, c := tr.ctx(), tr.client()
	hostUp(t, ctx, c, 1)
	tr.raised()
	lead := tr.leader()
	shift[lead].Store(int64(ahead))
	must(t, ctx, c, create("v"))
	must(t, ctx, c, &pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: "v", KeepSeconds: 3600}}})
	left := func() time.Duration {
		t.Helper()
		rep, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_DeletedVolumes{DeletedVolumes: true}})
		if err != nil || len(rep.Volumes) != 1 {
			t.Fatalf("deleted volumes: %v: %v", rep.GetVolumes(), err)
		}
		return time.Until(time.Unix(0, rep.Volumes[0].PurgeUnixNs))
	}
	if d := left(); d > 2*time.Hour {
		t.Fatalf("one clock is wrong, and a volume that is kept for an hour goes in %v", d)
	}
	shift[(lead+1)%3].Store(int64(ahead))
	until(t, func() string {
		if d := left(); d < ahead {
			return "most clocks are two days on, and the cluster's is not"
		}
		return ""
	})
	shift[lead].Store(0)
	shift[(lead+1)%3].Store(0)
	until(t, func() string {
		if d := left(); d > 2*time.Hour {
			return "the clocks are mended, and the cluster's is not"
		}
		return ""
	})
	must(t, ctx, c, &pb.Command{Op: &pb.Command_UndeleteVolume{UndeleteVolume: &pb.UndeleteVolume{Volume: "v"}}})
}
