// This file defines the settings that both a new and an existing VM can be given.

package vmops

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strconv"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// VMSettings are parts of a VM's definition. A nil field changes nothing.
type VMSettings struct {
	CPUs   *uint32  `json:"cpus,omitempty" flag:"cpus" typical:"true" shown:"1" doc:"number of vCPUs"`
	Memory *uint64  `json:"memoryBytes,omitempty" flag:"memory,size" shown:"512M" doc:"memory size, such as 512M or 4G"`
	Boot   []string `json:"boot,omitempty" flag:"boot,list" sample:"nic0" doc:"volumes, CD-ROM drives (cdrom0) and NICs (nic0) to boot from first, in this order (default: the disks, then the drives)"`
	Kernel *string  `json:"kernel,omitempty" flag:"kernel" doc:"kernel file on the host, for direct boot (default: boot from disk)"`
	Initrd *string  `json:"initrd,omitempty" flag:"initrd" doc:"initial RAM disk for --kernel"`
	Append *string  `json:"append,omitempty" flag:"append" doc:"kernel command line for --kernel; visible to all users on the host's machine"`

	Profile  *string `json:"profile,omitempty" flag:"profile" enum:"windows,none" doc:"guest profile: windows for Hyper-V enlightenments, a generation ID and a clock in local time; or none, or an empty string"`
	Timezone *string `json:"timezone,omitempty" flag:"timezone" sample:"Europe/Paris" doc:"time zone of the hardware clock, such as Europe/Paris (default: UTC; with --profile windows, the command line uses its machine's)"`
	// LocalTimezone is the default of Timezone for the profile windows.
	LocalTimezone string `json:"-"`

	CPUModel    *string `json:"cpuModel,omitempty" flag:"cpu" sample:"host" doc:"CPU model: one of QEMU's, host for all features of the host's CPU, or default for the best that all hosts support; flags may follow, as in default,+pdpe1gb,-pcid"`
	MachineType *string `json:"machineType,omitempty" flag:"machine-type" sample:"pc-q35-7.2" doc:"QEMU machine type, such as pc-q35-7.2, or default for the newest that all hosts support"`
	Queues      *uint32 `json:"queues,omitempty" flag:"queues" doc:"number of queues of each virtio disk and NIC, up to 16 (default: the number of vCPUs at the first start)"`

	Tenant     *string   `json:"tenant,omitempty" flag:"tenant" doc:"tenant that owns the VM; tenants share the queue by weight"`
	Class      *string   `json:"class,omitempty" flag:"class,nonempty" enum:"service,batch" shown:"service" doc:"service, or batch for a VM that may be paused to let others run and is finished when it exits"`
	Restart    *string   `json:"restart,omitempty" flag:"restart,nonempty" enum:"always,on-failure,never" shown:"always" doc:"restart policy if QEMU exits: always, on-failure (not if QEMU was told to quit) or never; a guest that shuts itself down stays off"`
	Priority   *int32    `json:"priority,omitempty" flag:"priority" doc:"scheduling priority; a higher priority starts first and can preempt lower ones"`
	DurationMs *uint64   `json:"durationMs,omitempty" flag:"duration,ms" doc:"expected run time, for the shortest-first queue order (default: unknown)"`
	LocalDisk  *uint64   `json:"localDiskBytes,omitempty" flag:"local-disk,size,clears" shown:"0" doc:"local disk space to reserve on the host"`
	Bandwidth  *uint64   `json:"bandwidthBytes,omitempty" flag:"bandwidth,rate,clears" shown:"0" doc:"disk throughput to reserve on the host, in bytes per second"`
	Networks   *[]string `json:"storageNetworks,omitempty" flag:"storage-network" doc:"storage network that the host must reach"`
	Group      *string   `json:"group,omitempty" flag:"group" doc:"affinity group of this VM, which other VMs name in --near and --apart"`
	Near       *string   `json:"near,omitempty" flag:"near" doc:"affinity: group with which the VM must share a failure domain"`
	Apart      *string   `json:"apart,omitempty" flag:"apart" doc:"anti-affinity: group with which the VM must not share a failure domain"`
	Domain     *string   `json:"domain,omitempty" flag:"domain" doc:"failure domain for --near and --apart: host, rack or zone (default host)"`

	Labels map[string]string `json:"labels,omitempty" flag:"label" doc:"label that the host must have, as name=value; an empty value removes one"`
}

// check refuses settings with which every start would fail. spec has what else is known of the VM.
func (r VMSettings) check(spec machine.Spec) error {
	if _, err := strconv.ParseUint(admin.ValueOr(r.CPUModel, ""), 10, 8); err == nil {
		return status.Errorf(status.Invalid, "--cpu takes a CPU model: for the number of vCPUs, use --cpus %s", *r.CPUModel)
	}
	if !slices.Contains([]string{"", "service", "batch"}, admin.ValueOr(r.Class, "")) {
		return status.Errorf(status.Invalid, "--class %q is not service or batch", *r.Class)
	}
	if !slices.Contains([]string{"", state.RestartAlways, state.RestartOnFailure, state.RestartNever}, admin.ValueOr(r.Restart, "")) {
		return status.Errorf(status.Invalid, "--restart %q is not always, on-failure or never", *r.Restart)
	}
	spec.CPUs, spec.MemoryBytes = int(admin.ValueOr(r.CPUs, 1)), admin.ValueOr(r.Memory, DefaultVMMemory)
	spec.Kernel, spec.Initrd, spec.Append = admin.ValueOr(r.Kernel, spec.Kernel), admin.ValueOr(r.Initrd, ""), admin.ValueOr(r.Append, "")
	return spec.Possible()
}

func (r VMSettings) applyTo(vm *pb.VM) {
	vm.Cpus, vm.MemoryBytes = admin.ValueOr(r.CPUs, vm.Cpus), admin.ValueOr(r.Memory, vm.MemoryBytes)
	vm.Initrd, vm.Append, vm.Timezone = admin.ValueOr(r.Initrd, vm.Initrd), admin.ValueOr(r.Append, vm.Append), admin.ValueOr(r.Timezone, vm.Timezone)
	if r.Kernel != nil {
		vm.Kernel, vm.PublicBoot = *r.Kernel, false // the state marks it again if it must
	}
	if r.Boot != nil {
		vm.Boot = NonEmpty(r.Boot)
	}
	switch vm.Profile = admin.ValueOr(r.Profile, vm.Profile); admin.ValueOr(r.Profile, "") {
	case "none":
		vm.Profile = ""
	case state.ProfileWindows:
		vm.Timezone = cmp.Or(vm.Timezone, r.LocalTimezone)
	}
	if r.CPUModel != nil {
		setCPU(hardwareOf(vm), *r.CPUModel)
	}
	if r.MachineType != nil || r.Queues != nil {
		hw := hardwareOf(vm)
		hw.MachineType, hw.Queues = admin.ValueOr(r.MachineType, hw.MachineType), admin.ValueOr(r.Queues, hw.Queues)
	}
	vm.Needs = cmp.Or(vm.Needs, &pb.VMNeeds{})
	r.applyNeeds(vm.Needs)
}

func (r VMSettings) applyNeeds(n *pb.VMNeeds) {
	n.Tenant, n.Priority, n.Networks = admin.ValueOr(r.Tenant, n.Tenant), admin.ValueOr(r.Priority, n.Priority), NonEmpty(admin.ValueOr(r.Networks, n.Networks))
	n.DiskBytes, n.BandwidthBytes = admin.ValueOr(r.LocalDisk, n.DiskBytes), admin.ValueOr(r.Bandwidth, n.BandwidthBytes)
	n.Group, n.Near, n.Apart, n.Domain = admin.ValueOr(r.Group, n.Group), admin.ValueOr(r.Near, n.Near), admin.ValueOr(r.Apart, n.Apart), admin.ValueOr(r.Domain, n.Domain)
	if r.Class != nil {
		n.Batch = *r.Class == "batch"
	}
	if r.Restart != nil {
		n.Restart = cmp.Or(*r.Restart, state.RestartAlways)
	}
	if r.DurationMs != nil {
		n.DurationMs = int64(min(*r.DurationMs, math.MaxInt64))
	}
	if r.Labels != nil {
		labels := map[string]string{}
		maps.Copy(labels, n.Labels)
		maps.Copy(labels, r.Labels)
		maps.DeleteFunc(labels, func(_, value string) bool { return value == "" })
		n.Labels = labels
	}
}
