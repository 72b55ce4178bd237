package health

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestFailoverRoom(t *testing.T) {
	w := &Cluster{Hosts: []Host{{Name: "a"}, {Name: "b"}}, Stranded: []*pb.StrandedVM{{Vm: "pinned", Host: "a"}}}
	if found := failoverRoomHealth(w); len(found) > 0 {
		t.Error(found)
	}
	w.Stranded = append(w.Stranded, &pb.StrandedVM{Vm: "db", Host: "b", LacksRoom: true})
	for away, want := range map[string]string{"": Warning, "tomorrow": Notice} {
		w.Hosts[0].Away = away
		if found := failoverRoomHealth(w); len(found) != 1 || found[0].Severity != want || !strings.HasSuffix(found[0].What, ": db") || !strings.Contains(found[0].Next, "show b ") {
			t.Error(found)
		}
	}
}

func TestAssign(t *testing.T) {
	hosts := []Host{{Name: "a"}, {Name: "b"}}
	Assign(hosts, []*pb.VM{
		{Host: "a", Desired: "running", Cpus: 2, MemoryBytes: 100, OverheadBytes: 10},
		{Host: "a", Desired: "stopped", Cpus: 4, MemoryBytes: 1000},
		{Host: "a", Desired: "running", Cpus: 1, MemoryBytes: 5, Queue: &pb.VMQueue{Step: state.StepMigrating, NextHost: "b"}},
	})
	if a, b := hosts[0], hosts[1]; a.AssignedCPUs != 3 || a.AssignedMemory != 115 || b.AssignedCPUs != 1 || b.AssignedMemory != 5 {
		t.Errorf("%+v", hosts)
	}
}
