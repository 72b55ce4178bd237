package survey

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
)

// recorded adds a record from the lost history, which starts as a copy of the backup.
func (in *Input) recorded(change func(*Record)) *Input {
	r := &Record{Volume: proto.CloneOf(in.Volume), Chunks: []*pb.Chunk{proto.CloneOf(in.Chunks[0])}, Moment: &pb.Moment{Era: 1, ClockNs: int64(len(in.Records))}, Lost: true}
	r.Volume.Epoch, r.Volume.ChunkCount = backupEpoch, 1
	change(r)
	in.Records = append(in.Records, r)
	return in
}

func TestNewestRecordOverrulesTheBackup(t *testing.T) {
	plain := func() *Input { return restored("s").both(written(0, 1, 1), written(1, 2, 2)) }
	sized := func(n uint64) func(*Record) { return func(r *Record) { r.Volume.SizeBytes = n } }
	const chain = "0:s 1<0:top "
	for name, c := range map[string]struct {
		in   *Input
		want string
	}{
		"grown twice":                       {plain().recorded(sized(4 << 20)).recorded(sized(8 << 20)), chain + "sync:01 8 MiB"},
		"a record of release 1.2.0":         {plain().recorded(func(r *Record) { r.Volume.SizeBytes, r.Moment, r.Lost = 4<<20, nil, false }), chain + "sync:01 4 MiB"},
		"an outdated record":                {plain().recorded(func(r *Record) { r.Volume.SizeBytes, r.Lost = 1<<20, false }), "sync:01"},
		"a rollback without a write":        {plain().recorded(func(r *Record) { r.Volume.Top, r.Volume.LastLayer, r.Volume.Layers[1].Id = 2, 2, 2 }), "0:s 2<0:top sync:01"},
		"a chunk that a shrink has cut off": {plain().recorded(func(r *Record) { r.Chunks, r.Volume.ChunkCount, r.Volume.CutUpto = nil, 0, 1 }), chain + "0=1@ sync:01"},
		"a member that fell behind":         {plain().recorded(func(r *Record) { r.Volume.Members[1].InSync = false }), chain + "sync:0"},
		"a member with a new incarnation":   {plain().recorded(func(*Record) {}).with(func(in *Input) { in.Stores[0].Incarnation = 9 }), chain + "sync:1"},
		"a member on a host that has not started": {plain().recorded(func(r *Record) {
			r.Volume.Members = append(r.Volume.Members, &pb.Member{Store: make([]byte, 16), Host: "new"})
			r.Volume.Members[2].Store[0] = 9
		}), "on host new"},
		"used in both histories":      {plain().recorded(func(*Record) {}).recorded(func(r *Record) { r.Moment.Era, r.Lost = 2, false }), "while a store with other changes was away"},
		"demoted":                     {plain().recorded(func(r *Record) { r.Volume.Owner = "standby:x" }), "another cluster may be using it"},
		"a standby in the backup too": {plain().with(func(in *Input) { in.Volume.Owner = "standby:x" }).recorded(func(*Record) {}), chain + "sync:01"},
		"written by a task":           {plain().recorded(func(r *Record) { r.Volume.Owner = "task:7" }), "may be incomplete"},
		"a clone without a parent":    {plain().recorded(func(r *Record) { r.Volume.Origin = &pb.Origin{} }).with(func(in *Input) { in.OriginGone = true }), "cannot be found"},
	} {
		if got := outcome(c.in); got != c.want && !(strings.Contains(got, "stays closed") && strings.Contains(got, c.want)) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

// The second member has the later flush, which the volume went on without.
func TestDivergedReplicaStaysAsItIs(t *testing.T) {
	late := &pb.LateReplica{Epoch: backupEpoch, Diverged: version(backupEpoch-1) + 9}
	for name, moved := range map[string]bool{"in place": false, "rebuilt since": true} {
		in := restored()
		in.holds(0, 1, written(0, 1, 1))
		in.holds(1, 1, written(0, 1, backupEpoch-1))
		if in.Stores[1].Has.Durable = late.Diverged; moved {
			in.holds(2, 1, written(0, 1, 1))
		}
		res, err := Reconcile(*in.recorded(func(r *Record) {
			m := r.Volume.Members[1]
			m.InSync, m.Floor, m.Late = false, version(1), late
		}))
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		second := func(id []byte) bool { return id[0] == 1 }
		f := res.Found
		if len(f.InSync) == 0 || slices.ContainsFunc(f.InSync, second) || !slices.ContainsFunc(append(f.Chunks, in.Chunks...)[0].Stores, second) {
			t.Errorf("%s: %v", name, f)
		}
		if ms := f.Record.GetMembers(); len(ms) != 1 || !proto.Equal(ms[0].Late, late) {
			t.Errorf("%s: the late members are %v", name, ms)
		}
	}
}

// A hold has made the snapshot of a rollback the user's own after the backup, so it must not expire.
func TestHeldSnapshotOfARollbackStaysTheUsers(t *testing.T) {
	for _, owner := range []string{"", "rollback"} {
		in := restored("s").both(written(0, 1, 1), written(1, 2, 2)).with(func(in *Input) { in.Volume.Layers[0].Owner = "rollback" })
		res, err := Reconcile(*in.recorded(func(r *Record) { r.Volume.Layers[0].Owner = owner }))
		if err != nil || res.Found.Layers[0].Owner != owner {
			t.Errorf("the record has the owner %q, and the result is %v, %v", owner, res, err)
		}
	}
}

// Without its hold, a policy's snapshot would expire.
func TestHoldFromAfterTheBackupStays(t *testing.T) {
	in := restored("s").both(written(0, 1, 1), written(1, 2, 2)).with(func(in *Input) {
		in.Volume.Layers[0].Owner, in.Volume.Layers[0].Holds = "policy:nightly", []string{"both", "task:1"}
	})
	res, err := Reconcile(*in.recorded(func(r *Record) { r.Volume.Layers[0].Holds = []string{"later", "both"} }))
	if err != nil || !slices.Equal(res.Found.Layers[0].Holds, []string{"later", "both", "task:1"}) {
		t.Errorf("the result is %v, %v", res, err)
	}
}
