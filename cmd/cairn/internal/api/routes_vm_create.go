// This file defines the operations that create a VM and change its cloud-init seed.

package api

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/seed"
)

type newVM struct {
	Name    string   `json:"name" doc:"name"`
	Disks   []string `json:"disks,omitempty" doc:"volumes to use as disks; the VM boots from the first, unless it has an image"`
	CPUs    uint32   `json:"cpus,omitempty" doc:"number of vCPUs; default 1"`
	Memory  uint64   `json:"memoryBytes,omitempty" doc:"memory in bytes; default 512 MiB"`
	Display bool     `json:"display,omitempty" doc:"add a VNC display"`

	Transport string   `json:"transport,omitempty" enum:"nbd,vhost-user" doc:"transport of all its disks: nbd or vhost-user; default nbd"`
	NICs      []string `json:"nics,omitempty" sample:"network=lan" doc:"NICs, each as in cairn vm nic add, such as network=lan,allow=tcp:22"`
	Firmware  string   `json:"firmware,omitempty" enum:"uefi,uefi-secure" doc:"uefi, or uefi-secure for Secure Boot; default BIOS"`
	TPM       bool     `json:"tpm,omitempty" doc:"add a TPM 2.0 device"`
	CDROMs    []string `json:"cdroms,omitempty" doc:"an ISO image for each CD-ROM drive, or - for an empty drive"`
	Tenant    string   `json:"tenant,omitempty" doc:"tenant that owns the VM and its new volumes"`

	Bus      string   `json:"bus,omitempty" enum:"virtio,sata" doc:"bus of all its disks: virtio or sata; default virtio"`
	Boot     []string `json:"boot,omitempty" sample:"nic0" doc:"volumes, CD-ROM drives and NICs to boot from first"`
	Profile  string   `json:"profile,omitempty" enum:"windows" doc:"guest profile: windows"`
	Timezone string   `json:"timezone,omitempty" sample:"Europe/Paris" doc:"time zone of the hardware clock; default UTC"`

	CPUModel    string `json:"cpuModel,omitempty" sample:"host" doc:"CPU model: one of QEMU's, or host; flags may follow, as in host,-vmx; default: the best that all hosts support"`
	MachineType string `json:"machineType,omitempty" sample:"pc-q35-7.2" doc:"QEMU machine type; default: the newest that all hosts support"`
	Queues      uint32 `json:"queues,omitempty" doc:"number of queues of each virtio disk and NIC; default: the number of vCPUs at the first start"`

	Image    string   `json:"image,omitempty" typical:"true" doc:"image to clone as the first disk, which gets the VM's name"`
	Size     uint64   `json:"sizeBytes,omitempty" doc:"with image: size of the first disk; default: the image's"`
	Replicas uint32   `json:"replicas,omitempty" doc:"with image: number of replicas of the new volumes"`
	Key      string   `json:"encryptedWith,omitempty" doc:"with image: encrypt the new volumes; the name of the key, such as default"`
	Hostname string   `json:"hostname,omitempty" doc:"with image: host name of the guest; default: the VM's name"`
	SSHKeys  []string `json:"sshKeys,omitempty" doc:"with image: SSH public keys, as lines of authorized_keys"`
	UserData string   `json:"userData,omitempty" doc:"with image: cloud-init user data"`
}

type seedChange struct {
	named
	SSHKeys  *[]string `json:"sshKeys,omitempty" doc:"SSH public keys that replace the present ones, as lines of authorized_keys"`
	UserData *string   `json:"userData,omitempty" doc:"user data that replaces the present one"`
}

// The equivalent commands name these files in place of the content, which may be secret.
const keysFile, userDataFile = "keys.pub", "user-data.yaml"

var vmCreateOps = []op{
	mutate(http.MethodPost, "/vms", "createVM", "Create a VM", putVM, createVMCommandLine, createVM),
	mutate(http.MethodPost, "/vms/{name}/cloud-init", "setCloudInit", "Replace a VM's SSH keys or user data, from the guest's next boot", []rpc{hostRPC("RenewSeed")},
		func(in seedChange) []string {
			return appendIf(appendIf([]string{"vm", "set", in.Name}, in.SSHKeys != nil, "--ssh-key", keysFile), in.UserData != nil, "--user-data", userDataFile)
		}, setSeed),
}

// split returns the first disk, if that exists already, and the others.
func (in newVM) split() (first string, others []string) {
	if in.Image != "" || len(in.Disks) == 0 {
		return "", in.Disks
	}
	return in.Disks[0], in.Disks[1:]
}

func createVMCommandLine(in newVM) []string {
	first, others := in.split()
	cmd := appendIf(appendIf([]string{"vm", "create", in.Name}, in.Image == "", "--volume", first), in.Image != "", "--image", in.Image)
	cmd = appendIf(appendEach(cmd, "--disk", others), in.CPUs > 0, "--cpus", fmt.Sprint(in.CPUs))
	cmd = appendIf(cmd, in.Transport != "", "--transport", in.Transport)
	cmd = appendIf(appendIf(cmd, in.Memory > 0, "--memory", request.SizeWord(in.Memory)), in.Display, "--display", "vnc")
	cmd = appendEach(appendEach(cmd, "--nic", in.NICs), "--cdrom", in.CDROMs)
	cmd = appendEach(appendIf(cmd, in.Bus != "", "--bus", in.Bus), "--boot", in.Boot)
	cmd = appendIf(appendIf(cmd, in.Profile != "", "--profile", in.Profile), in.Profile+in.Timezone != "", "--timezone", cmp.Or(in.Timezone, "UTC"))
	cmd = appendIf(appendIf(cmd, in.CPUModel != "", "--cpu", in.CPUModel), in.MachineType != "", "--machine-type", in.MachineType)
	cmd = appendIf(cmd, in.Queues > 0, "--queues", fmt.Sprint(in.Queues))
	cmd = appendIf(appendIf(cmd, in.Firmware != "", "--firmware", in.Firmware), in.TPM, "--tpm")
	cmd = appendIf(appendIf(cmd, in.Tenant != "", "--tenant", in.Tenant), in.Size > 0, "--size", request.SizeWord(in.Size))
	cmd = appendIf(appendIf(cmd, in.Replicas > 0, "--replicas", fmt.Sprint(in.Replicas)), in.Key != "", "--encrypt="+in.Key)
	cmd = appendIf(appendIf(cmd, in.Hostname != "", "--hostname", in.Hostname), len(in.SSHKeys) > 0, "--ssh-key", keysFile)
	return appendIf(cmd, in.UserData != "", "--user-data", userDataFile)
}

func createVM(ctx context.Context, s *admin.Session, in newVM) (_ *admin.VM, err error) {
	vm := &pb.VM{Name: in.Name, Cpus: in.CPUs, MemoryBytes: in.Memory, Firmware: in.Firmware, Needs: &pb.VMNeeds{Tenant: in.Tenant},
		Boot: in.Boot, Profile: in.Profile, Timezone: in.Timezone}
	if vm.Volume, vm.Disks = in.split(); in.Display {
		vm.Display = "vnc"
	}
	if in.CPUModel+in.MachineType != "" || in.Queues > 0 { // without any, older clusters accept the definition
		vm.Hardware = &pb.VMHardware{CpuModel: in.CPUModel, MachineType: in.MachineType, Queues: in.Queues}
	}
	from := admin.VMFrom{Image: in.Image, Size: in.Size, TPM: in.TPM, CDROMs: in.CDROMs, Bus: in.Bus, WrappedBy: in.Key, Replicas: in.Replicas}
	switch {
	case in.Image != "":
		from.Seed = &seed.Seed{Hostname: cmp.Or(in.Hostname, seed.HostnameOf(in.Name)), UserData: []byte(in.UserData)}
		if from.Seed.Keys, err = parseKeys(in.SSHKeys); err != nil {
			return nil, err
		}
	case vm.Volume == "":
		return nil, status.Errorf(status.Invalid, "a VM needs a boot volume: specify one in disks, or an image")
	case in.Size > 0 || in.Replicas > 0 || in.Key+in.Hostname+in.UserData != "" || len(in.SSHKeys) > 0:
		return nil, status.Errorf(status.Invalid, "sizeBytes, replicas, encryptedWith, hostname, sshKeys and userData require an image")
	}
	if vm.Nics, err = admin.ParseNICs(in.NICs); err != nil {
		return nil, err
	}
	vm, err = s.VMs().Create(ctx, vm, from, in.Transport)
	return viewVM(ctx, s, vm, err)
}

func parseKeys(lines []string) ([]string, error) {
	if len(lines) == 0 {
		return nil, nil
	}
	keys, err := seed.ParseKeys([]byte(strings.Join(lines, "\n")))
	if err != nil {
		return nil, fmt.Errorf("sshKeys: %w", err)
	}
	return keys, nil
}

func setSeed(ctx context.Context, s *admin.Session, in seedChange) (none, error) {
	var to admin.SeedChange
	if in.SSHKeys != nil {
		keys, err := parseKeys(*in.SSHKeys)
		if to.Keys = &keys; err != nil {
			return none{}, err
		}
	}
	if in.UserData != nil {
		data := []byte(*in.UserData)
		to.UserData = &data
	}
	if to == (admin.SeedChange{}) {
		return none{}, status.Errorf(status.Invalid, "nothing to change: specify sshKeys or userData")
	}
	return none{}, s.VMs().SetSeed(ctx, in.Name, to)
}
