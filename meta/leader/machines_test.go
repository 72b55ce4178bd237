package leader

import (
	"bytes"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// notHere returns what a host is told to end in its first heartbeat of a term.
func notHere(kv state.KV, host string, machines []string) []string {
	end, _ := judgeMachines(kv, &pb.RenewRequest{Host: host, Machines: machines}, nil)
	return end
}

// restoreState returns the state that a backup of kv is restored to.
func restoreState(kv state.KV) *state.Mem {
	out, r := state.NewMem(), &state.Restorer{MadeUnixNs: 1}
	kv.Scan(nil, nil, func(k, v []byte) bool {
		if k, v = r.Pair(bytes.Clone(k), bytes.Clone(v)); k != nil {
			out.Set(k, v)
		}
		return true
	})
	for _, m := range r.Marks() {
		out.Set(m[0], m[1])
	}
	state.Apply(out, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Restored: 7}}})
	return out
}

func TestHostEndsMachinesOfMovedStoppedAndRemovedVMs(t *testing.T) {
	kv, do := fleetDoes(t, "h1", "h2")
	do(&pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Create: true, Vm: &pb.VM{Name: "stopped", Host: "h1", Desired: "stopped"}}}})
	if got := notHere(kv, "h1", []string{"vm-h1", "vm-h2", "stopped", "removed"}); !slices.Equal(got, []string{"vm-h2", "stopped", "removed"}) {
		t.Errorf("h1 is to end %v", got)
	}
}

// Restored metadata ends a machine that it does not know only if it saw that machine appear, or has
// once confirmed it.
func TestRestoredMetadataSparesMachinesThatMayBeNewer(t *testing.T) {
	kv := restoreState(fleetState(t, "h1"))
	var doubts inherited
	beat := func(complete bool, machines ...string) (end []string) {
		req := &pb.RenewRequest{Host: "h1", Machines: machines}
		if complete {
			req.MachineReports = &pb.MachineReports{}
		}
		end, doubts = judgeMachines(kv, req, doubts)
		return end
	}
	beat(false) // the host is still adopting its machines
	for range 2 {
		if end := beat(true, "newer", "vm-h1"); len(end) > 0 {
			t.Fatalf("h1 is to end %v", end)
		}
	}
	state.Apply(kv, &pb.Command{Session: "s", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
	for i, cmd := range []*pb.Command{
		{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "vm-h1", Revision: state.VMByName(kv, "vm-h1").Revision, Desired: "stopped"}}},
		{Op: &pb.Command_DeleteVm{DeleteVm: &pb.DeleteVM{Name: "vm-h1"}}},
	} {
		cmd.Session, cmd.Seq = "s", uint64(i+1)
		if res := state.Apply(kv, cmd); res.Status != 0 {
			t.Fatal(res.Detail)
		}
	}
	if end := beat(true, "later", "newer", "vm-h1"); !slices.Equal(end, []string{"later", "vm-h1"}) {
		t.Errorf("h1 is to end %v", end)
	}
}

// A machine that is larger than its VM is ended only if a quota is at stake, and never on the word
// of a backup.
func TestHostEndsOversizedMachineOfATenantWithAQuota(t *testing.T) {
	kv, do := fleetDoes(t, "h1")
	req := &pb.RenewRequest{Host: "h1", Machines: []string{"vm-h1"}, MachineReports: &pb.MachineReports{Machines: []*pb.MachineReport{{Vm: "vm-h1", Cpus: 2}}}}
	ends := func(kv state.KV) bool {
		end, _ := judgeMachines(kv, req, nil)
		return len(end) > 0
	}
	if ends(kv) {
		t.Error("it is ended without a quota")
	}
	state.Apply(kv, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: state.Format}}})
	do(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "acme", CpuQuota: new(uint32(1))}}})
	vm := state.VMByName(kv, "vm-h1")
	vm.Needs = &pb.VMNeeds{Tenant: "acme"}
	do(&pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: vm}}})
	if now, restored := ends(kv), ends(restoreState(kv)); !now || restored {
		t.Errorf("with a quota it is ended: %v; after a restore: %v", now, restored)
	}
}
