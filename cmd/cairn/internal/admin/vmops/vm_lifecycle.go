// This file creates, starts and pauses VMs.

package vmops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/platform"
)

// setDesired sets a VM's desired state and host, and retries after concurrent changes.
func (s VMService) setDesired(ctx context.Context, name, desired, host string, q *pb.VMQueue) (err error) {
	for range admin.MaxConflictRetries {
		vm, verr := s.Get(ctx, name)
		if verr != nil {
			return verr
		}
		if host != "" && desired != "stopped" && (vm.Host != host || state.CheckNotMoving(vm) != nil) { // binding it back would end its guest
			return status.Errorf(status.Conflict, "VM %s was stopped or moved at the same time: check it with `cairn vm show %[1]s`, and retry", name)
		}
		err = s.Do(ctx, &pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: name, Revision: vm.Revision, Host: host, Desired: desired, Queue: q}}})
		if !errors.Is(err, status.Conflict) {
			return err
		}
	}
	return err
}

// StartVM describes the start of a VM.
type StartVM struct {
	request.Sets `kind:"guest"`

	VM     string `json:"-" path:"name" doc:"name of the VM"`
	Host   string `json:"host,omitempty" flag:"host" doc:"host to start on (default: the host with enough capacity that has most of the VM's data)"`
	NoWait bool   `json:"noWait,omitempty" flag:"no-wait" doc:"fail instead of waiting in the queue"`

	IfNotRunning bool `json:"ifNotRunning,omitempty" flag:"if-not-running" doc:"succeed if the VM is already running"`
}

// Start starts a VM, or queues it if no host has capacity.
func (s VMService) Start(ctx context.Context, r StartVM) error {
	if r.IfNotRunning {
		return s.ensureRunning(ctx, r)
	}
	name, host := r.VM, r.Host
	vm, err := s.Get(ctx, name)
	if err = cmp.Or(err, state.CheckNotMoving(vm)); err == nil {
		err = s.RenewSeed(ctx, vm)
	}
	if err != nil {
		return err
	}
	switch {
	case vm.Host != "" && vm.Desired != "stopped":
		if host != "" && host != vm.Host {
			return status.Errorf(status.Held, "VM %s is %s on host %s: stop it first", name, vm.Desired, vm.Host)
		}
		return s.startOn(ctx, vm, vm.Host)
	case vm.GetQueue().GetStep() == state.StepQueued && host == "":
		return s.waitStart(ctx, name)
	case host != "":
		return s.startOn(ctx, vm, host)
	}
	return s.startAnywhere(ctx, vm, r.NoWait)
}

// startOn binds a VM to a host and starts it there.
func (s VMService) startOn(ctx context.Context, vm *pb.VM, host string) error {
	before := vm.Desired
	if err := s.Do(ctx, &pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: vm.Name, Revision: vm.Revision, Host: host, Desired: "running"}}}); err != nil {
		return err
	}
	rep, err := metaclient.OnHost(ctx, s.Meta, host, pb.HostControlClient.StartVM, &pb.VMRef{Vm: vm.Name})
	if err = s.explainHeldDisk(ctx, vm, err); rep.GetHostFault() {
		err = platform.Fault(err)
	}
	if err == nil || before == "running" {
		return err
	}
	if werr := s.setDesired(ctx, vm.Name, before, vm.Host, nil); werr != nil {
		return fmt.Errorf("%w (and the VM is still marked as running: %v)", err, werr)
	}
	return err
}

// queueWait is how long Start waits for a queued VM before it returns and leaves the VM in the
// queue.
const queueWait = 15 * time.Second

// waitStart waits up to queueWait for a queued VM to start.
func (s VMService) waitStart(ctx context.Context, name string) error {
	for end := time.Now().Add(queueWait); time.Now().Before(end); linux.Sleep(ctx, 200*time.Millisecond) {
		vm, err := s.Get(ctx, name)
		if err != nil {
			return err
		}
		switch q := vm.GetQueue(); {
		case len(q.GetFailedStarts()) > 0 && vm.Desired == "stopped":
			return status.Errorf(status.Conflict, "VM %s was not started: %s", name, reasonOf(vm))
		case vm.Desired == "stopped":
			return status.Errorf(status.Conflict, "VM %s was stopped while it waited for a host: %s", name, units.Dash(q.GetReason()))
		case q.GetStep() == "":
			s.Say("on %s: %s", vm.Host, cmp.Or(q.GetReason(), "it has enough free resources"))
			return nil
		}
	}
	s.Say("VM %s is queued: check its state with `cairn vm show %s`, or cancel with `cairn vm stop %s`", name, name, name)
	return nil
}

// Defaults for VMs.
const (
	DefaultVMMemory        = 512 << 20
	DefaultShutdownTimeout = time.Minute // how long a guest may take to shut down
)

// List returns the definitions of all VMs.
func (s VMService) List(ctx context.Context) ([]*pb.VM, error) { return s.Meta.VMs(ctx) }

// define stores a new VM's definition, and returns it with the addresses assigned to its NICs.
// See addSATA for bus and discs.
func (s VMService) define(ctx context.Context, vm *pb.VM, transport, bus string, discs []string) (*pb.VM, error) {
	disks := append([]string{vm.Volume}, vm.Disks...)
	for i, disk := range disks {
		var err error
		if disks[i], err = s.plainDiskName(ctx, disk); err != nil {
			return nil, err
		}
		if at := slices.Index(vm.Boot, disk); at >= 0 {
			vm.Boot[at] = disks[i]
		}
		if vm.Roles[disks[i]] == "" {
			state.SetTransport(vm, disks[i], transport)
		}
	}
	vm.Volume, vm.Disks = disks[0], disks[1:]
	if err := cmp.Or(addSATA(vm, bus, discs), markBootDevices(vm), checkTimezone(vm), s.ResolveNetworks(ctx, vm.Nics)); err != nil {
		return nil, err
	}
	for _, n := range vm.Nics {
		if err := s.checkHostAddrs(ctx, n, n.Addrs); err != nil {
			return nil, err
		}
	}
	res, err := s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: vm, Create: true}}})
	if err == nil {
		s.warnOfNetworkBoot(res.Vm)
		s.warnOfSharedDisks(ctx, vm.Name, disks)
	}
	return res.GetVm(), err
}

// Get returns a VM's definition.
func (s VMService) Get(ctx context.Context, name string) (*pb.VM, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vm{Vm: name}})
	if err != nil {
		return nil, err
	}
	if len(rep.Vms) != 1 {
		return nil, status.Errorf(status.NotFound, "there is no VM %q: `cairn vm ls` lists them", name)
	}
	return rep.Vms[0], nil
}

// Stopped returns the error for an operation that needs a running VM.
func Stopped(name string) error {
	return status.Errorf(status.Conflict, "VM %s is stopped: start it with `cairn vm start %s`", name, name)
}

// Pause halts a VM's vCPUs and keeps its memory.
func (s VMService) Pause(ctx context.Context, name string) error {
	return s.switchState(ctx, name, "paused", pb.HostControlClient.PauseVM)
}

// Resume continues a paused VM.
func (s VMService) Resume(ctx context.Context, name string) error {
	return s.switchState(ctx, name, "running", pb.HostControlClient.ResumeVM)
}

// switchState makes a call to a running VM's host, and then records the VM's new desired state.
func (s VMService) switchState(ctx context.Context, name, desired string, call metaclient.HostCall[*pb.VMRef, *pb.HostReply]) error {
	vm, err := s.Get(ctx, name)
	if err = cmp.Or(err, state.CheckNotMoving(vm)); err != nil {
		return err
	}
	if vm.Host == "" {
		return Stopped(vm.Name)
	}
	if err := metaclient.TellHost(ctx, s.Meta, vm.Host, call, &pb.VMRef{Vm: vm.Name}); err != nil {
		return err
	}
	return s.setDesired(ctx, vm.Name, desired, vm.Host, nil)
}

// ensureRunning starts a VM unless its host reports that it runs.
func (s VMService) ensureRunning(ctx context.Context, r StartVM) error {
	r.IfNotRunning = false
	running := func() bool {
		vm, err := s.Get(ctx, r.VM)
		return err == nil && vm.Desired == "running" && cmp.Or(r.Host, vm.Host) == vm.Host && s.View(ctx, vm).State == "running"
	}
	if running() {
		s.NoteUnchanged()
		s.Say("VM %s is already running", r.VM)
	} else if err := s.Start(ctx, r); status.Of(err) != status.Exists || !running() {
		return err
	}
	return nil
}
