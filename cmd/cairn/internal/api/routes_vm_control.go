// This file defines the operations that change a VM's settings, pause it, and read from its guest.

package api

import (
	"bytes"
	"cmp"
	"context"
	"net/http"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
)

type vmChange struct {
	named
	CPUs     *uint32   `json:"cpus,omitempty" flag:"cpus" typical:"true" doc:"number of vCPUs"`
	Memory   *uint64   `json:"memoryBytes,omitempty" flag:"memory,size" doc:"memory in bytes"`
	Boot     *[]string `json:"boot,omitempty" flag:"boot" sample:"nic0" doc:"volumes, CD-ROM drives and NICs to boot from first"`
	Display  *string   `json:"display,omitempty" flag:"display" enum:"vnc" doc:"display type; an empty string for none"`
	Firmware *string   `json:"firmware,omitempty" flag:"firmware" enum:"bios,uefi,uefi-secure" doc:"firmware of a stopped VM; another one starts with new UEFI variables"`
	TPM      *bool     `json:"tpm,omitempty" flag:"tpm" doc:"whether a stopped VM has a TPM 2.0 device"`
	CDROMs   *[]string `json:"cdroms,omitempty" flag:"cdrom" doc:"an ISO image for each CD-ROM drive of a stopped VM, or - for an empty drive"`
	Profile  *string   `json:"profile,omitempty" flag:"profile" enum:"windows" doc:"guest profile; an empty string for none"`
	Timezone *string   `json:"timezone,omitempty" flag:"timezone" sample:"Europe/Paris" doc:"time zone of the hardware clock"`
	Kernel   *string   `json:"kernel,omitempty" flag:"kernel" doc:"kernel file on the host, for direct boot"`
	Initrd   *string   `json:"initrd,omitempty" flag:"initrd" doc:"initial RAM disk for the kernel"`
	Append   *string   `json:"append,omitempty" flag:"append" doc:"kernel command line; visible to other users"`

	CPUModel    *string `json:"cpuModel,omitempty" flag:"cpu" sample:"host" doc:"CPU model: one of QEMU's, host or default; flags may follow, as in default,-pcid"`
	MachineType *string `json:"machineType,omitempty" flag:"machine-type" sample:"pc-q35-7.2" doc:"QEMU machine type, or default"`
	Queues      *uint32 `json:"queues,omitempty" flag:"queues" doc:"number of queues of each virtio disk and NIC"`

	vmNeeds
}

// vmNeeds are a VM's requirements for the scheduler.
type vmNeeds struct {
	Tenant    *string           `json:"tenant,omitempty" flag:"tenant" doc:"tenant that owns the VM"`
	Class     *string           `json:"class,omitempty" flag:"class" enum:"service,batch" doc:"a batch VM may be paused to let others run"`
	Restart   *string           `json:"restart,omitempty" flag:"restart" enum:"always,on-failure,never" doc:"whether the VM restarts if QEMU exits"`
	Priority  *int32            `json:"priority,omitempty" flag:"priority" doc:"a higher priority starts first and can preempt lower ones"`
	Duration  *uint32           `json:"durationMs,omitempty" flag:"duration,ms" doc:"expected run time, for the shortest-first queue order"`
	LocalDisk *uint64           `json:"localDiskBytes,omitempty" flag:"local-disk,size" doc:"local disk space to reserve on the host"`
	Bandwidth *uint64           `json:"bandwidthBytes,omitempty" flag:"bandwidth,size" doc:"disk throughput to reserve on the host, in bytes per second"`
	Networks  *[]string         `json:"storageNetworks,omitempty" flag:"storage-network" doc:"storage networks that the host must reach"`
	Group     *string           `json:"group,omitempty" flag:"group" doc:"affinity group of this VM"`
	Near      *string           `json:"near,omitempty" flag:"near" doc:"group with which the VM must share a failure domain"`
	Apart     *string           `json:"apart,omitempty" flag:"apart" doc:"group with which the VM must not share a failure domain"`
	Domain    *string           `json:"domain,omitempty" flag:"domain" doc:"failure domain for near and apart: host, rack or zone"`
	Labels    map[string]string `json:"labels,omitempty" flag:"label" doc:"labels that the host must have; an empty value removes one"`
}

type vmLogRequest struct {
	named
	QEMU     bool `json:"-" query:"qemu" flag:"qemu" doc:"return QEMU's log instead of the serial console's"`
	Previous bool `json:"-" query:"previous" flag:"previous" doc:"return the log of the previous run, or the older part of a rotated log"`
}

type vmProgram struct {
	named
	Argv    []string `json:"argv" sample:"uptime" doc:"the program and its arguments; no shell interprets them"`
	Input   []byte   `json:"input,omitempty" doc:"standard input of the program"`
	Timeout uint32   `json:"timeoutMs,omitempty" flag:"timeout,ms" doc:"time to wait for the program to exit; default: a minute"`
}

// anyLibvirt is a version that understands nothing optional. This node's own libvirtd is irrelevant.
const anyLibvirt = "1.0.0"

// Text is a log or a document.
type Text struct {
	Text string `json:"text"`
}

// ProgramResult is the outcome of a program in a guest.
type ProgramResult struct {
	Exit      int32  `json:"exitStatus"`
	Signal    int32  `json:"signal"`
	Stdout    []byte `json:"stdout"`
	Stderr    []byte `json:"stderr"`
	Truncated bool   `json:"truncated"`
}

// maxGuestOutput is how much of a log, or of each output of a program, is returned.
const maxGuestOutput = 256 << 10

var vmControlOps = []op{
	mutate(http.MethodPost, "/vms/{name}", "setVM", "Change a VM, immediately where possible and otherwise at its next start", putVM, withFlags[vmChange]("vm set {Name}"), setVM),
	mutate(http.MethodPost, "/vms/{name}/pause", "pauseVM", "Pause a VM, keeping its memory", []rpc{hostRPC("PauseVM")},
		withFlags[named]("vm pause {Name}"), byName((*admin.Session).VMs, admin.VMService.Pause)),
	mutate(http.MethodPost, "/vms/{name}/resume", "resumeVM", "Resume a paused VM", []rpc{hostRPC("ResumeVM")},
		withFlags[named]("vm resume {Name}"), byName((*admin.Session).VMs, admin.VMService.Resume)),
	mutate(http.MethodPost, "/vms/{name}/reset", "resetVM", "Hard-reset a VM", []rpc{hostRPC("RebootVM")},
		withFlags[named]("vm reset {Name}"), byName((*admin.Session).VMs, admin.VMService.Reset)),
	get("/vms/{name}/log", "vmLog", "Show the end of a VM's serial console log, or of QEMU's", []rpc{hostRPC("VMLog")}, withFlags[vmLogRequest]("vm logs {Name}"),
		func(ctx context.Context, s *admin.Session, in vmLogRequest) (Text, error) {
			var log bytes.Buffer
			err := s.VMs().Log(ctx, &pb.VMLogRequest{Vm: in.Name, Qemu: in.QEMU, Previous: in.Previous}, &machine.Text{To: &log})
			log.Next(max(0, log.Len()-maxGuestOutput))
			return Text{strings.ToValidUTF8(log.String(), "")}, err
		}),
	mutate(http.MethodPost, "/vms/{name}/exec", "execInVM", "Run a program in a VM through the guest agent", []rpc{hostRPC("ExecVM")},
		func(in vmProgram) []string { // other users see the line, and the arguments may be secret
			line := append(withFlags[vmProgram]("vm exec {Name}")(in), "--")
			return appendIf(append(line, in.Argv[:min(1, len(in.Argv))]...), len(in.Argv) > 1, "ARGUMENTS")
		}, execInVM),
	get("/vms/{name}/xml", "vmXML", "Show a VM as libvirt domain XML that uses the same volumes", seeVMs,
		withFlags[admin.DomainXML]("vm xml {Name}"),
		func(ctx context.Context, s *admin.Session, in admin.DomainXML) (Text, error) {
			in.Libvirt = cmp.Or(in.Libvirt, anyLibvirt)
			text, err := s.VMs().LibvirtXML(ctx, in)
			return Text{text}, err
		}),
}

func setVM(ctx context.Context, s *admin.Session, in vmChange) (none, error) {
	var flags []string
	for o := range request.Options(&in) {
		if !o.Given() || o.Flag == "" {
			continue
		}
		name := o.Flag
		flags = append(flags, name)
	}
	if len(flags) == 0 {
		return none{}, errNothingToChange
	}
	to := &pb.VM{Cpus: valueOr(in.CPUs, 1), MemoryBytes: valueOr(in.Memory, 512<<20), Boot: valueOr(in.Boot, nil), Display: valueOr(in.Display, ""), Profile: valueOr(in.Profile, ""),
		Timezone: valueOr(in.Timezone, ""), Kernel: valueOr(in.Kernel, ""), Initrd: valueOr(in.Initrd, ""), Append: valueOr(in.Append, ""), Needs: in.proto()}
	if err := (&machine.Spec{Name: in.Name, CPUs: int(to.Cpus), MemoryBytes: to.MemoryBytes, Disks: make([]machine.Disk, 1)}).Possible(); err != nil {
		return none{}, err
	}
	if in.CPUModel != nil || in.MachineType != nil || in.Queues != nil {
		to.Hardware = &pb.VMHardware{CpuModel: valueOr(in.CPUModel, ""), MachineType: valueOr(in.MachineType, ""), Queues: valueOr(in.Queues, 0)}
	}
	if valueOr(in.Firmware, "") == "bios" {
		in.Firmware = new("")
	}
	return none{}, s.VMs().Update(ctx, in.Name, to, flags, admin.VMDevices{Firmware: in.Firmware, TPM: in.TPM, CDROMs: in.CDROMs}, admin.SeedChange{})
}

func (n vmNeeds) proto() *pb.VMNeeds {
	return &pb.VMNeeds{Tenant: valueOr(n.Tenant, ""), Batch: valueOr(n.Class, "") == "batch", Restart: cmp.Or(valueOr(n.Restart, ""), state.RestartAlways), Priority: valueOr(n.Priority, 0),
		DurationMs: int64(valueOr(n.Duration, 0)), DiskBytes: valueOr(n.LocalDisk, 0), BandwidthBytes: valueOr(n.Bandwidth, 0), Networks: valueOr(n.Networks, nil),
		Group: valueOr(n.Group, ""), Near: valueOr(n.Near, ""), Apart: valueOr(n.Apart, ""), Domain: valueOr(n.Domain, ""), Labels: n.Labels}
}

func execInVM(ctx context.Context, s *admin.Session, in vmProgram) (*ProgramResult, error) {
	if len(in.Argv) == 0 {
		return nil, status.Errorf(status.Invalid, "argv is empty: name a program")
	}
	timeout := cmp.Or(time.Duration(in.Timeout)*time.Millisecond, time.Minute)
	ctx, cancel := context.WithTimeout(ctx, timeout+readWait)
	defer cancel()
	rep, err := s.VMs().Exec(ctx, &pb.ExecVMRequest{Vm: in.Name, Argv: in.Argv, Input: in.Input, TimeoutMs: timeout.Milliseconds()})
	if err != nil && !rep.GetWithheld() {
		return nil, err
	}
	first := func(b []byte) []byte { return append([]byte{}, b[:min(len(b), maxGuestOutput)]...) } // the task keeps it
	return &ProgramResult{Exit: int32(rep.Exit), Signal: int32(rep.Signal), Stdout: first(rep.Out), Stderr: first(rep.Err),
		Truncated: rep.Withheld || max(len(rep.Out), len(rep.Err)) > maxGuestOutput}, nil
}
