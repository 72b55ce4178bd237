// This file describes running machines for the compatibility check of a live migration, and makes
// that check on the target. The rule itself is state.MigrationObstacle.

package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/cpuspec"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// Running describes the machines whose monitors have answered. platform is this host's, or nil. It
// does not block.
func (a *Agent) Running(platform *pb.HostPlatform) (out []*pb.RunningVM) {
	for _, e := range a.running() {
		if version := e.m.QEMUVersion(); version != "" {
			m := describe(e.name, version, e.m.Accel().Name, e.m.Spec().Layout, platform)
			if s, trouble := e.trouble(); s.State != "suspended" { // a migration wakes it
				m.Trouble = trouble
			}
			out = append(out, m)
		}
	}
	return out
}

func describe(name, version, accel string, l machine.Layout, platform *pb.HostPlatform) *pb.RunningVM {
	newest := newestMachineType(version)
	if platform.GetQemuVersion() == version && len(platform.MachineTypes) > 0 { // RHEL has its own names
		newest = platform.MachineTypes[0]
	}
	return &pb.RunningVM{Vm: name, QemuVersion: version, Accelerator: accel, MachineType: cmp.Or(l.MachineType, newest),
		CpuModel: cmp.Or(l.CPUModel, "max"), CpuFlags: l.CPUFlags, HostCpu: platform.GetHostCpu()}
}

// newestMachineType returns what q35 stands for in a version of QEMU.
func newestMachineType(version string) string {
	return "pc-q35-" + version[:strings.LastIndexByte(version, '.')]
}

// Offer returns the request that makes another host start a migration target for a running machine,
// without the source's name and the sizes of the disks.
func (a *Agent) Offer(ctx context.Context, name string) (r *pb.ReceiveVMRequest, err error) {
	e, err := a.find(ctx, name)
	if err != nil {
		return nil, err
	}
	r = &pb.ReceiveVMRequest{}
	if r.Vm, err = a.Definition(ctx, name); err != nil {
		return nil, err
	}
	l, err := e.m.Layout(ctx)
	if err != nil {
		return nil, err
	}
	if r.Layout, err = json.Marshal(l); err != nil {
		return nil, status.Errorf(status.Internal, "device layout of VM %s: %w", name, err)
	}
	if _, err := e.m.Version(ctx); err != nil { // the monitor of an adopted machine may not have answered before
		return nil, err
	}
	r.Running = describe(name, e.m.QEMUVersion(), e.m.Accel().Name, l, a.Platform(ctx))
	return r, nil
}

// Accept returns status.Unsupported unless an offered machine can continue on this host, whose name
// is here. It returns the layout for Receive. r.Vm.Queue has the migration's options.
func (a *Agent) Accept(ctx context.Context, r *pb.ReceiveVMRequest, here string) (layout []byte, err error) {
	platform, m, layout := a.Platform(ctx), r.Running, r.Layout
	if m == nil {
		return nil, status.Errorf(status.Invalid, "host %s has not described VM %s", r.From, r.Vm.GetName())
	}
	if r.Vm.GetQueue().GetAcrossVendors() {
		if m, layout, err = acrossVendors(m, layout); err != nil {
			return nil, err
		}
	}
	if why := state.MigrationObstacle(m, platform); why != "" {
		return nil, status.Errorf(status.Unsupported, "host %s %s. To restart the VM there, run `cairn vm migrate %s --to %s --cold`", here, why, r.Vm.GetName(), here)
	}
	return layout, nil
}

// acrossVendors frees an offered machine from its host's vendor. Its guest goes on seeing the vendor that it booted with.
func acrossVendors(m *pb.RunningVM, layout []byte) (*pb.RunningVM, []byte, error) {
	var l machine.Layout
	if err := json.Unmarshal(layout, &l); err != nil {
		return nil, nil, status.Errorf(status.Invalid, "device layout of VM %s: %w", m.Vm, err)
	}
	if m.Accelerator != cpuspec.KVM || l.CPUModel == "" || l.CPUModel == state.HostCPU {
		return m, layout, nil
	}
	m = proto.CloneOf(m)
	l.CPUVendor, m.HostCpu = cmp.Or(l.CPUVendor, cpuspec.Vendor(m.HostCpu)), ""
	layout, err := json.Marshal(l)
	return m, layout, err
}
