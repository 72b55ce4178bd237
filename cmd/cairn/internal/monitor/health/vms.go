package health

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// This file reports VMs that are down or cannot fail over, and problems with witnesses.

// DownVM is a VM that should be running but is not.
type DownVM struct {
	Name     string
	Code     string
	What     string
	Severity string
	Next     string
}

// DownVMs returns the VMs that should be running but, according to their hosts' replies, are not, and
// those whose guests have crashed lately.
func DownVMs(vms []*pb.VM, said map[string]*pb.HostStatusReply) (out []DownVM) {
	crashes := latestCrashes(said)
	for _, vm := range vms {
		q, at := vm.GetQueue(), said[vm.Host]
		out = append(append(out, stalledGuest(vm, at)...), crashedGuest(vm, crashes[vm.Name])...)
		d := DownVM{Name: vm.Name}
		switch {
		case q.GetCrashedOn() != "":
			d.Code, d.What, d.Severity = "vm-crashed", "is stopped on host "+q.CrashedOn+": "+q.Reason, Critical
			d.Next = fmt.Sprintf("`cairn vm show %[1]s` shows its last output; `cairn vm start %[1]s` retries, and `cairn vm stop %[1]s` clears this finding", vm.Name)
		case vm.Desired == "stopped" && len(q.GetFailedStarts()) > 0:
			d.Code, d.What, d.Severity = "vm-start-failed", "is stopped: "+q.Reason, Critical
			d.Next = fmt.Sprintf("remove the cause and run `cairn vm start %[1]s`; `cairn vm stop %[1]s` clears this finding", vm.Name)
		case vm.Desired == "stopped" || vm.GetNeeds().GetBatch():
			continue
		case q.GetStep() == state.StepQueued:
			d.Code, d.Severity = "vm-queued", Warning
			d.What, d.Next = "is waiting for a host: "+units.Dash(q.Reason), fmt.Sprintf("`cairn place explain %s` shows what each host lacks; the VM starts automatically once a host has that", vm.Name)
		case !at.GetKnowsMachines() || slices.Contains(at.Machines, vm.Name):
			continue
		case q.GetStep() == state.StepStarting:
			d.Code, d.Severity = "vm-starting", Warning
			d.What, d.Next = "is not running yet on host "+vm.Host+": "+units.Dash(q.Reason), "it starts automatically once the cause is gone"
		case q.GetStep() == "" && (vm.StartPending || vm.StopPending != nil):
			continue // its host completes that within seconds
		case q.GetStep() == "":
			d.Code, d.What, d.Severity = "vm-process-missing", "should be "+vm.Desired+" on host "+vm.Host+", but has no QEMU process there", Critical
			d.Next = fmt.Sprintf("`cairn vm start %s` starts it", vm.Name)
		default:
			continue // it is migrating
		}
		out = append(out, d)
	}
	return out
}

// servingAdvice says how the volumes that a dead host holds are served again.
func (w *Cluster) servingAdvice(host string, held []string) (advice string) {
	disks, runsVMs := map[string]bool{}, false
	for _, vm := range w.VMs {
		runsVMs = runsVMs || vm.Host == host && vm.Desired != "stopped"
		disks[vm.Volume] = true
		for _, name := range vm.Disks {
			disks[name] = true
		}
	}
	if runsVMs {
		advice = "; its VMs restart on other hosts, unless their settings forbid that"
	}
	if i := slices.IndexFunc(held, func(name string) bool { return !disks[name] }); i >= 0 {
		advice += "; to serve a volume without a VM from another host, run `cairn volume attach " + held[i] + " --takeover`"
	}
	return advice
}

// Unguarded returns the hosts that run VMs without a fencing agent.
func Unguarded(vms []*pb.VM, hosts []*pb.HostState) (out []string) {
	for _, h := range hosts {
		if h.Host.Guard == "" && slices.ContainsFunc(vms, func(vm *pb.VM) bool { return vm.Host == h.Host.Name }) {
			out = append(out, h.Host.Name)
		}
	}
	return out
}

func (d DownVM) finding() Finding {
	return Finding{Code: d.Code, Severity: d.Severity, What: "VM " + d.Name + " " + d.What, Next: d.Next}
}

// witnessHealth reports witness groups whose majority is down. Such a group cannot confirm that a
// lease has expired, which blocks VM failover.
func witnessHealth(w *Cluster) (out []Finding) {
	here := map[string]bool{}
	for _, h := range w.Hosts {
		here[h.Name] = !h.GuardAway
	}
	for _, group := range w.Witnesses {
		away := slices.DeleteFunc(slices.Clone(group), func(name string) bool { return here[name] })
		if 2*len(away) <= len(group) {
			continue
		}
		out = append(out, Finding{Code: "witnesses-down", Severity: Warning, What: fmt.Sprintf("a majority of the witnesses is down: %s of %d", strings.Join(away, ", "), len(group)),
			Means: "until they are back, the VMs of a lost host cannot fail over",
			Next:  fmt.Sprintf("start one of them; if their machines are permanently off, remove them with `cairn host witnesses --lost %s`", strings.Join(away, ","))})
	}
	return out
}
