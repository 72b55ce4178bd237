// This file builds QEMU's command line.

package machine

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/status"
)

// object is a JSON object for QEMU. Unlike QEMU's comma-separated options, JSON needs no special
// quoting of paths and names.
type object map[string]any

// sandboxArg denies QEMU the system calls it does not need. It is omitted only if seccomp is
// unavailable and Spec.Unfiltered allows that.
const sandboxArg = "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny"

// rawNode and nbdNode name the two block nodes of a disk: a raw node, which can be resized, on top
// of an NBD node, which cannot. Both have a generation number. The guest's device moves to the next
// generation when the disk grows or its connection is dead.
func rawNode(disk, gen int) string   { return rawPrefix(disk) + strconv.Itoa(gen) }
func nbdNode(disk, gen int) string   { return nbdPrefix(disk) + strconv.Itoa(gen) }
func rawPrefix(disk int) string      { return fmt.Sprintf("disk%d-raw", disk) }
func nbdPrefix(disk int) string      { return fmt.Sprintf("disk%d-nbd", disk) }
func nodeCache() object              { return object{"direct": true, "no-flush": false} }
func qdevOf(disk int) string         { return fmt.Sprintf("vd%d", disk) }
func chardevPath(path string) string { return strings.ReplaceAll(path, ",", ",,") }
func (s server) object() object {
	if s.Type == "unix" {
		return object{"type": "unix", "path": s.Path}
	}
	return object{"type": "inet", "host": s.Host, "port": s.Port}
}

// nbdBlockdev describes an NBD node for an export. QEMU retries opening it for openSec seconds; 0
// means a single attempt without a timeout.
func nbdBlockdev(node string, s server, openSec int) object {
	return object{
		"driver": "nbd", "node-name": node, "server": s.object(), "export": s.Export,
		"open-timeout": openSec, "reconnect-delay": reconnectSec, "discard": "unmap", "cache": nodeCache(),
	}
}

// rawBlockdev describes the node that backs the guest's device.
func rawBlockdev(node, below string) object {
	return object{
		"driver": "raw", "node-name": node, "file": below,
		"discard": "unmap", "detect-zeroes": "off", "cache": nodeCache(),
	}
}

// argv returns QEMU's arguments for a validated spec, without the program name.
func argv(s *Spec, f files, accel Accel, sandbox bool) ([]string, error) {
	args := []string{
		"-name", "guest=" + s.Name,
		"-no-user-config", "-nodefaults", "-display", "none",
		"-machine", cmp.Or(s.Layout.MachineType, "q35"), "-accel", accelArg(accel), "-cpu", s.cpuArg(accel) + s.Layout.cpuFlags(),
		"-smp", s.smpArg(), "-m", memoryArg(s.MemoryBytes, accel),
		"-pidfile", f.pid,
		"-chardev", socketChardev("console", consoleFD) + ",logfile=" + chardevPath(f.consoleLog) + ",logappend=on",
		"-serial", "chardev:console",
	}
	args = append(args, s.sharedMemoryArgs(accel)...)
	// A monitor serves one client at a time, so there are two: one for this package and one for
	// users and other tools.
	for _, m := range []struct {
		id string
		fd int
	}{{"monitor", monitorFD}, {"qmp", qmpFD}} {
		args = append(args, "-chardev", socketChardev(m.id, m.fd), "-mon", "mode=control,chardev="+m.id)
	}
	if sandbox {
		args = append(args, "-sandbox", sandboxArg)
	}
	if s.Paused || s.Incoming {
		args = append(args, "-S")
	}
	if s.Incoming {
		args = append(args, "-incoming", "defer")
	}
	cards, err := s.nicArgs()
	if err != nil {
		return nil, err
	}
	args = slices.Concat(args, s.Layout.sparePortArgs(), s.Layout.portArgs(), cards, s.Layout.deviceArgs())
	firmware, err := s.firmwareArgs()
	if err != nil {
		return nil, err
	}
	args = append(append(args, firmware...), s.screenArgs(f)...)
	args = append(args, s.tpmArgs()...)
	for i, d := range s.Disks {
		disk, err := s.diskArgs(i, d)
		if err != nil {
			return nil, err
		}
		args = append(args, disk...)
	}
	guest, err := s.guestArgs(time.Now())
	return slices.Concat(args, guest, bootArgs(s)), err
}

// smpArg leaves slots for hot-plugged vCPUs.
func (s *Spec) smpArg() string {
	if s.Layout.Version == 0 {
		return strconv.Itoa(s.CPUs)
	}
	return fmt.Sprintf("cpus=%d,maxcpus=%d", s.CPUs, s.Layout.CPUsMax)
}

// cpuArg returns the CPU model. With KVM, QEMU must refuse a host that lacks one of a named model's
// features. By default it would hide the feature, even from a migrated guest that uses it.
func (s *Spec) cpuArg(a Accel) string {
	model := s.Layout.CPUModel
	switch {
	case model == "" || model == state.HostCPU:
		return "max" // the same as QEMU's "host", which exists only with KVM
	case a.Name != "kvm":
		return model
	case s.MemoryBytes > 512<<30: // named models have 40 address bits, and memoryMax needs 43
		return model + ",enforce=on,phys-bits=43"
	}
	return model + ",enforce=on"
}

// ioThread serves all of a machine's virtio disks, so that their requests do not wait for QEMU's
// main loop.
const ioThread = "io"

// deviceArgs adds what every machine with the layout has.
func (l Layout) deviceArgs() (args []string) {
	if l.Version > 0 {
		args = append(l.rootDevice("virtio-serial-pci", ",id=channels"), "-chardev", socketChardev("agent", agentFD),
			"-device", "virtserialport,chardev=agent,name=org.qemu.guest_agent.0")
	}
	if l.Version > 1 {
		args = append(append(args, "-object", "rng-builtin,id=random"), l.rootDevice("virtio-rng-pci", ",rng=random")...)
	}
	if l.Version > 2 {
		args = slices.Concat(args, l.rootDevice("i6300esb", ""), l.rootDevice("virtio-balloon-pci", ",free-page-reporting=on"))
	}
	if l.fixed() {
		args = append(args, "-uuid", l.UUID, "-object", "iothread,id="+ioThread)
	}
	if l.Supervised {
		args = append(args, "-device", "pvpanic", "-global", "ICH9-LPC.disable_s3=1")
	}
	return args
}

func accelArg(a Accel) string {
	if a.Name == "tcg" {
		return "tcg,thread=multi"
	}
	return a.Name
}

func memoryArg(bytes uint64, a Accel) string { return fmt.Sprintf("size=%dk", ramBytes(bytes, a)>>10) }

// ramBytes gives an emulated guest 8 KiB more than a multiple of 256 KiB, to avoid a QEMU bug. If
// the size is an exact multiple, QEMU collects dirty pages 64 at a time, and before 9.0 that code
// path did not notify the emulated CPUs (cpu_physical_memory_sync_dirty_bitmap in
// include/exec/ram_addr.h, fixed by QEMU commit 03bfc2188f061a). Their later writes were not sent,
// and guests crashed after a live migration. See TestLongMigrateTransfersAllMemory.
func ramBytes(bytes uint64, a Accel) uint64 {
	const words, least = 256 << 10, 8 << 10 // QEMU gets whole KiB, and rounds them up to 8 KiB
	roundUp := func(n uint64) uint64 { return (n + least - 1) / least * least }
	if a.Name == "tcg" && roundUp(bytes)%words == 0 {
		bytes += least
	}
	return roundUp(bytes >> 10 << 10)
}

// socketChardev uses a socket that is already listening, so QEMU need not be able to create one.
func socketChardev(id string, fd int) string {
	return fmt.Sprintf("socket,id=%s,fd=%d,server=on,wait=off", id, fd)
}

// diskArgs returns the two block nodes and the device of a disk that a machine starts with.
func (s *Spec) diskArgs(i int, d Disk) ([]string, error) {
	if d.VhostUser {
		return s.vhostArgs(i, d)
	}
	at, err := parseURI(d.URI)
	if err != nil || d.Kind == TPM {
		return nil, err
	}
	nbd, raw := d.nodes(0, at, 0)
	parts := []part{{"-blockdev", nbd}, {"-blockdev", raw}}
	if d.Kind != Firmware && d.Kind != CDROM { // a disc's device is its drive
		device := d.device(s.Layout)
		if s.Layout.Version == 0 {
			delete(device, "bus")
		}
		if s.Kernel == "" {
			device["bootindex"] = s.bootIndex(i)
		}
		parts = append(parts, part{"-device", device})
	}
	return partArgs(parts)
}

// part is a QEMU option with a JSON value.
type part struct {
	flag string
	obj  object
}

func partArgs(parts []part) (args []string, err error) {
	for _, o := range parts {
		text, err := json.Marshal(o.obj)
		if err != nil {
			return nil, status.Errorf(status.Internal, "QEMU options: %w", err)
		}
		args = append(args, o.flag, string(text))
	}
	return args, nil
}

// device describes the guest's device for a disk. On an I/O error QEMU pauses the guest and keeps
// the request, so the guest sees no error. Machine resumes it when the disk is back.
func (d Disk) device(l Layout) object {
	device := object{"id": qdevOf(d.Slot), "drive": rawNode(d.Slot, 0)}
	switch {
	case d.SATA:
		device["driver"], device["bus"], device["werror"], device["rerror"] = "ide-hd", sataBus(d.Port), "stop", "stop"
		device["write-cache"], device["discard_granularity"] = "on", 512
	case d.Kind == Seed:
		device["driver"], device["bus"] = "scsi-cd", "scsi.0"
	default:
		device["driver"], device["bus"], device["werror"], device["rerror"] = "virtio-blk-pci", portOf(d.Slot), "stop", "stop"
		device["write-cache"], device["discard"] = "on", true
		if l.Queues > 0 {
			device["num-queues"] = l.Queues
		}
		if l.fixed() {
			device["iothread"] = ioThread
		}
		if l.Supervised { // a smaller or unaligned write has to read its block first
			device["physical_block_size"] = 4096
		}
	}
	if d.Serial != "" {
		device["serial"] = d.Serial
	}
	return device
}

// bootIndex returns a disk's position in the boot order.
func (s *Spec) bootIndex(i int) int {
	if at := slices.Index(s.Boot, s.Disks[i].Name); at >= 0 {
		return at
	}
	return len(s.Boot) + i
}

func bootArgs(s *Spec) []string {
	if s.Kernel == "" {
		return nil
	}
	args := []string{"-kernel", s.Kernel}
	if s.Initrd != "" {
		args = append(args, "-initrd", s.Initrd)
	}
	if s.Append != "" {
		args = append(args, "-append", s.Append)
	}
	return args
}
