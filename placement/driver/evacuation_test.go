package driver

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// withQEMU gives the hosts these versions of QEMU, and has every VM run on 9.0.
func withQEMU(p *leader.Picture, versions ...string) *leader.Picture {
	for i, v := range versions {
		p.Hosts[i].Platform = &pb.HostPlatform{QemuVersion: v, Accelerator: "tcg", MachineTypes: []string{"pc-q35-7.2"}, Firmware: []string{""}}
	}
	p.Running = func(*pb.VM) *pb.RunningVM {
		return &pb.RunningVM{QemuVersion: "9.0.1", Accelerator: "tcg", MachineType: "pc-q35-7.2", CpuModel: "max"}
	}
	return p
}

func TestLeaveRestartsOnlyIfAllowed(t *testing.T) {
	a, sliced, paused := vm("a", 1, "h0"), vm("sliced", 1, "h0"), vm("paused", 1, "h0")
	sliced.Queue, paused.Desired = &pb.VMQueue{Sliced: true}, "paused"
	p := withQEMU(cluster(2, a, paused, sliced), "9.0.1", "7.2.22")
	p.Hosts[0].AwayUntilUnixNs = 1
	if got := New().Leave(p, []*pb.VM{a, sliced}, 9); len(got) > 0 {
		t.Errorf("without permission: %v", got)
	}
	for restart, to := range map[bool]string{false: "", true: "h1"} {
		ans, err := New().Answer(p, &pb.PlaceQuestion{Evacuate: "h0", RestartVms: restart})
		if err != nil || len(ans.Departures) != 3 {
			t.Fatal(ans, err)
		}
		for i, why := range []string{"host h1 has QEMU 7.2.22, which is older", "which is older", "time slice"} {
			if d := ans.Departures[i]; !strings.Contains(d.Obstacle, why) || d.To != map[bool]string{true: to}[d.Vm != "paused"] {
				t.Errorf("restarts allowed: %v; %v", restart, d)
			}
		}
	}
	p.Hosts[0].RestartsVms = true
	if got := New().Leave(p, []*pb.VM{a, sliced}, 9); binds(got) != "a→h0 evicting, sliced→h0 evicting sliced" || !got[0].Queue.Cold {
		t.Errorf("with permission: %v", got)
	}
}

// A VM goes to a host that it can reach live, even if its data is elsewhere, and after a failure to
// another such host.
func TestLeavePrefersLiveTargets(t *testing.T) {
	a := vm("a", 1, "h0")
	p := withQEMU(cluster(4, a), "9.0.1", "7.2.22", "9.0.0", "10.0.2")
	p.Hosts[0].Drained = true
	dataOn(p, "h1")
	for failed, want := range map[string]string{"": "h2", "h2": "h3", "h2 h3": "h2", "h3 h2": "h3"} {
		p.FailedMoves = func(*pb.VM) leader.FailedMoves { return leader.FailedMoves{Hosts: strings.Fields(failed)} }
		got := New().Leave(p, []*pb.VM{a}, 9)
		if len(got) != 1 || got[0].Queue.NextHost != want || got[0].Queue.Step != state.StepMigrating || got[0].Queue.Cold {
			t.Errorf("after failures on %q: %v", failed, got)
		}
	}
}

func TestPlaceLiveNamesEachObstacle(t *testing.T) {
	p := withQEMU(cluster(3, vm("a", 1, "h0")), "9.0.1", "7.2.22", "10.0.2")
	if host, _, err := New().PlaceLive(p, "a"); host != "h2" {
		t.Errorf("%q, %v", host, err)
	}
	p.Hosts[2].Up = false
	if _, _, err := New().PlaceLive(p, "a"); !errors.Is(err, status.Unsupported) || !strings.Contains(err.Error(), "host h1 has QEMU 7.2.22") || !strings.Contains(err.Error(), "host h2 is down") {
		t.Error(err)
	}
}

func TestRebalanceMovesOnlyVMsThatCanMigrateLive(t *testing.T) {
	for version, want := range map[string]int{"10.0.2": 1, "7.2.22": 0} {
		p := withQEMU(cluster(2, vm("a", 1, "h0")), "9.0.1", version)
		dataOn(p, "h1")
		if ans, err := New().Answer(p, &pb.PlaceQuestion{Rebalance: true}); err != nil || len(ans.Moves) != want {
			t.Errorf("to QEMU %s: %v, %v", version, ans.GetMoves(), err)
		}
		p.Stays = func(*pb.VM) bool { return true }
		if ans, err := New().Answer(p, &pb.PlaceQuestion{Rebalance: true}); err != nil || len(ans.Moves) > 0 {
			t.Errorf("a VM that must stay: %v, %v", ans.GetMoves(), err)
		}
	}
}

func TestStalledVMDoesNotBlameOtherHosts(t *testing.T) {
	p := withQEMU(cluster(3, vm("a", 1, "h0")), "9.0.1", "9.0.1", "9.0.1")
	p.Running = func(*pb.VM) *pb.RunningVM { return &pb.RunningVM{Trouble: "QEMU does not answer"} }
	ans, err := New().Answer(p, &pb.PlaceQuestion{Evacuate: "h0"})
	if err != nil || len(ans.Departures) != 1 || ans.Departures[0].Obstacle != "it has a problem on host h0: QEMU does not answer" {
		t.Error(ans, err)
	}
}
