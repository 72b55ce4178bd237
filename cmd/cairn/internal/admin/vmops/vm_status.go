// This file reports the current state of a VM.

package vmops

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// VM is the JSON form of a VM.
type VM struct {
	_ struct{} `doc:"a virtual machine"`

	Name    string   `json:"name" doc:"name"`
	State   string   `json:"state" doc:"its actual state, such as running, paused or stopped"`
	Desired string   `json:"desired" doc:"the state that it should be in"`
	Host    string   `json:"host,omitempty" doc:"host that it is placed on"`
	CPUs    uint32   `json:"cpus" doc:"number of vCPUs"`
	Memory  uint64   `json:"memoryBytes" doc:"size of the memory"`
	Disks   []string `json:"disks" doc:"its volumes"`
	NICs    []NIC    `json:"nics,omitempty" doc:"its network interfaces"`
	Accel   string   `json:"accel,omitempty" doc:"accelerator of the running QEMU"`
	Pid     int64    `json:"pid,omitempty" doc:"process ID of its QEMU"`
	Console string   `json:"console,omitempty" doc:"path of its serial console on its host"`
	Display string   `json:"display,omitempty" doc:"vnc if it has a display"`
	Log     string   `json:"log,omitempty" doc:"path of its console's log on its host"`
	IPs     []string `json:"addresses,omitempty" doc:"IP addresses that the guest agent reports"`
	Why     string   `json:"why,omitempty" doc:"why it is paused"`
	Last    []string `json:"lastLines,omitempty" doc:"after a crash, the last lines of its console and of QEMU"`

	Hardware        *VMHardware       `json:"hardware,omitempty" doc:"its virtual hardware"`
	Roles           map[string]string `json:"roles,omitempty" doc:"the role of each volume that is no ordinary disk: cdrom, seed, firmware or tpm"`
	Transports      map[string]string `json:"transports,omitempty" doc:"the disks that are defined not to use NBD"`
	TransportsInUse map[string]string `json:"transportsInUse,omitempty" doc:"the transport of each disk while it runs"`
	StaleSeed       bool              `json:"staleSeed,omitempty" doc:"whether its cloud-init seed is renewed at its next start"`
	VMGuest

	// LocalReads is the share of its recent reads, from 0 to 1, that its host has served from its own
	// stores. It is absent until the VM has read on that host.
	LocalReads *float64 `json:"localReads,omitempty" doc:"share of its reads that are served by its own host, from 0 to 1"`

	Step     string `json:"step,omitempty" doc:"its scheduling step, such as queued, starting or migrating"` // scheduling step: queued, starting, evicting, migrating, switched, landed, returning
	Reason   string `json:"reason,omitempty" doc:"why it is on this host, or still waiting"`
	Class    string `json:"class,omitempty" doc:"service or batch"`
	Tenant   string `json:"tenant,omitempty" doc:"tenant that it belongs to"`
	Restart  string `json:"restart" doc:"whether it restarts if QEMU exits"` // restart policy: always, on-failure, never
	Priority int32  `json:"priority" doc:"its scheduling priority"`
	Revision uint64 `json:"revision" doc:"number that rises with each change"`

	Migration *MigrationProgress `json:"migration,omitempty" doc:"progress of its live migration"`

	QEMU *QEMU `json:"qemu,omitempty" doc:"the state of its QEMU, only on request"`

	ETag string `json:"etag,omitempty" doc:"identifies the object and its settings, for If-Match"`
}

// QEMU holds the command line of a VM's QEMU and its replies to status queries.
type QEMU struct {
	_ struct{} `doc:"the state of a VM's QEMU"`

	Command []string                   `json:"command" doc:"its command line"`
	Says    map[string]json.RawMessage `json:"says" doc:"its answers, by QMP query"`
}

func class(vm *pb.VM) string {
	if vm.GetNeeds().GetBatch() {
		return "batch"
	}
	return "service"
}

// reasonOf returns why a VM is where it is. A tenant's users get no reason from the leader, but do get
// the failed starts.
func reasonOf(vm *pb.VM) string {
	if vm.StopPending != nil {
		return "it is being stopped"
	}
	return cmp.Or(vm.GetQueue().GetReason(), state.DescribeFailedStarts(vm.GetQueue().GetFailedStarts()))
}

// viewWait is the timeout for a host to report a VM's state.
const viewWait = 5 * time.Second

// View returns a VM's current state. A session waits only once for an unresponsive host.
func (s VMService) View(ctx context.Context, vm *pb.VM) VM {
	w := VM{Name: vm.Name, State: "stopped", Desired: vm.Desired, Host: vm.Host, CPUs: vm.Cpus, Memory: vm.MemoryBytes, Display: vm.Display, Transports: vm.Transports,
		Disks: append([]string{vm.Volume}, vm.Disks...), Step: vm.GetQueue().GetStep(), Reason: reasonOf(vm),
		Class: class(vm), Tenant: vm.GetNeeds().GetTenant(), Restart: cmp.Or(vm.GetNeeds().GetRestart(), state.RestartAlways), Priority: vm.GetNeeds().GetPriority(), Revision: vm.Revision}
	w.VMGuest, w.StaleSeed, w.Roles = guestView(vm), vm.StaleSeed != nil, vm.Roles
	if w.Step == state.StepQueued {
		w.State = "pending"
	}
	if at := vm.GetQueue().GetCrashedOn(); at != "" {
		w.State = "crashed"
		if rep, _ := metaclient.OnHost(ctx, s.Meta, at, pb.HostControlClient.ShowVM, &pb.VMRef{Vm: vm.Name}); rep != nil { // the host replies NotFound, but includes the last lines
			w.Last = rep.LastLines
		}
	}
	w.NICs, w.Hardware, w.ETag = nicViews(vm, nil), hardwareView(vm.Hardware), etag.Of(vm)
	if vm.Host == "" {
		return w
	}
	if why := s.SilentHosts[vm.Host]; why != "" { // it has already timed out once
		w.State = why
		return w
	}
	ctx, cancel := context.WithTimeout(ctx, viewWait)
	defer cancel()
	rep, err := metaclient.OnHost(ctx, s.Meta, vm.Host, pb.HostControlClient.ShowVM, &pb.VMRef{Vm: vm.Name})
	switch {
	case err == nil:
		w.State, w.Accel, w.Pid, w.Console, w.Log, w.Why, w.IPs = rep.State, rep.Accel, rep.Pid, rep.Console, rep.Log, rep.Why, rep.Addresses
		w.NICs = nicViews(vm, rep.Nics)
		if rep.ReadBlocks > 0 {
			share := float64(rep.LocalBlocks) / float64(rep.ReadBlocks)
			w.LocalReads = &share
		}
		w.TransportsInUse = rep.Transports
		w.Migration = progressOf(rep.Migration)
	case rep == nil || status.Of(err) != status.NotFound:
		w.State = "unknown: " + err.Error()
		if status.Of(err) == status.Timeout {
			if s.SilentHosts == nil {
				s.SilentHosts = map[string]string{}
			}
			s.SilentHosts[vm.Host] = w.State
		}
	case w.Step == state.StepStarting:
		w.State = "starting"
	}
	return w
}

// Rows formats the VM as table rows.
func (w VM) Rows() [][]string {
	rows := [][]string{{"name", w.Name}, {"state", w.State}, {"why", units.Dash(w.Why)}, {"desired", w.Desired}, {"host", units.Dash(w.Host)},
		{"cpus", fmt.Sprint(w.CPUs)}, {"memory", ids.FormatSize(w.Memory)}, {"disks", fmt.Sprint(w.Disks)}, {"accelerator", units.Dash(w.Accel)},
		{"addresses", units.Dash(strings.Join(w.IPs, " "))}, {"process", fmt.Sprint(w.Pid)}, {"console", units.Dash(w.Console)}, {"console log", units.Dash(w.Log)},
		{"class", w.Class}, {"priority", fmt.Sprint(w.Priority)}, {"tenant", units.Dash(w.Tenant)}, {"restart", w.Restart}, {"step", units.Dash(w.Step)}, {"reason", units.Dash(w.Reason)}}
	rows = append(rows, w.Hardware.rows()...)
	if w.Migration != nil {
		rows = append(rows, []string{"migration", w.Migration.String()})
	}
	rows = append(rows, w.transportRows()...)
	rows = append(rows, w.VMGuest.rows()...)
	if w.StaleSeed {
		rows = append(rows, []string{"cloud-init seed", "out of date until the next `cairn vm start`"})
	}
	if share := w.LocalReads; share != nil {
		rows = append(rows, []string{"local reads", fmt.Sprintf("%d %%", int(*share*100))})
	}
	for _, n := range w.NICs {
		rows = append(rows, []string{n.Name, n.String()})
	}
	for _, l := range w.Last {
		rows = append(rows, []string{"last output", l})
	}
	if w.QEMU == nil {
		return rows
	}
	words := make([]string, len(w.QEMU.Command))
	for i, word := range w.QEMU.Command {
		words[i] = ids.ShellWord(word)
	}
	rows = append(rows, []string{"QEMU", strings.Join(words, " ")})
	for _, q := range slices.Sorted(maps.Keys(w.QEMU.Says)) {
		rows = append(rows, []string{q, string(w.QEMU.Says[q])})
	}
	return rows
}

// ShowVM selects a VM to show.
type ShowVM struct {
	VM   string `json:"-" path:"name" doc:"name of the VM"`
	QEMU bool   `json:"-" query:"qemu" flag:"qemu" doc:"also show QEMU's command line and the state that QEMU reports"`
}

// Show returns the view of a VM.
func (s VMService) Show(ctx context.Context, r ShowVM) (*VM, error) {
	vm, err := s.Get(ctx, r.VM)
	if err != nil {
		return nil, err
	}
	w := s.View(ctx, vm)
	if r.QEMU {
		w.QEMU, err = s.Inspect(ctx, vm)
	}
	return &w, err
}

// Inspect returns the command line and the status of a VM's QEMU.
func (s VMService) Inspect(ctx context.Context, vm *pb.VM) (*QEMU, error) {
	if vm.Host == "" {
		return nil, Stopped(vm.Name)
	}
	rep, err := metaclient.OnHost(ctx, s.Meta, vm.Host, pb.HostControlClient.InspectVM, &pb.VMRef{Vm: vm.Name})
	if err != nil {
		return nil, err
	}
	q := &QEMU{Command: rep.Command, Says: map[string]json.RawMessage{}}
	for name, answer := range rep.Says {
		q.Says[name] = json.RawMessage(answer)
	}
	return q, nil
}

func init() {
	admin.ObjectKinds["VM"] = admin.ObjectKind{Read: readVM, CheckGone: checkVMsGone}
	admin.ObjectKinds["guest"] = admin.ObjectKind{Read: readGuest}
}

func readVM(ctx context.Context, s *admin.Session, name string) (any, error) {
	vm, err := admin.LookedUp(VMs(s).Get(ctx, name))
	return etag.Settings(vm), err
}

// readGuest returns a VM's definition together with what runs on its host, because a command may only
// apply a definition that an interrupted one has left.
func readGuest(ctx context.Context, s *admin.Session, name string) (any, error) {
	vm, err := admin.LookedUp(VMs(s).Get(ctx, name))
	if admin.WithoutFields(vm, "revision start_pending"); vm.GetHost() == "" {
		return vm, err
	}
	ctx, cancel := context.WithTimeout(ctx, viewWait)
	defer cancel()
	w := VMs(s).View(ctx, vm)
	running, err := VMs(s).Inspect(ctx, vm)
	if err != nil || strings.HasPrefix(w.State, "unknown") {
		return nil, status.Errorf(status.Unknown, "the state of VM %s on host %s is unknown", name, vm.Host)
	}
	var disks []struct {
		Qdev     string
		Inserted struct{ File string }
	}
	err = json.Unmarshal(running.Says["query-block"], &disks)
	for _, query := range []string{"query-block", "query-blockstats", "query-pci"} { // the guest itself changes these
		delete(running.Says, query)
	}
	return []any{vm, w.State, w.Pid, w.TransportsInUse, running, disks}, err
}
