// This file defines and validates the specification of a machine.

package machine

import (
	"cmp"
	"net/url"
	"path/filepath"
	"strconv"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/kvm"
	"github.com/cairnstore/cairn/vmhook/platform"
)

// Limits of a Spec.
const (
	disksMax     = state.DiskSlots
	cpusMax      = 255
	memoryMin    = 16 << 20
	memoryMax    = 4 << 40
	sparePorts   = state.SparePorts
	reconnectSec = 60  // how long QEMU holds I/O while a server is unreachable
	sunPathMax   = 107 // the kernel's limit for the path of a unix socket
)

// QEMU is the default QEMU binary.
const QEMU = platform.QEMU

// Disk is one disk, served over NBD or vhost-user-blk.
type Disk struct {
	Name   string `json:"name"`   // the owner's name for it (a volume); QEMU and the guest never see it
	URI    string `json:"uri"`    // nbd+unix:///NAME?socket=/PATH or nbd://HOST:PORT/NAME
	Serial string `json:"serial"` // seen by the guest in /dev/disk/by-id; ≤ 20 bytes, may be empty
	// Epoch is the volume's epoch when the guest began to use it on this host, or 0 if unknown. If
	// another host writes to the volume after that, the guest must not continue.
	Epoch uint32 `json:"epoch,omitempty"`

	Kind Kind `json:"kind,omitempty"`
	Slot int  `json:"slot,omitempty"` // unique within the machine; 0 ≤ Slot < disksMax, unless SATA is set
	// VhostUser makes the guest use a back end at VhostSocket instead of the URI (vhost_disks.go).
	VhostUser bool `json:"vhost_user,omitempty"`
	// SATA puts the disk on a Port of the SATA controller, or the disc into the drive there (sata.go).
	SATA bool `json:"sata,omitempty"`
	Port int  `json:"port,omitempty"`
}

// Kind is how a disk is presented to the guest.
type Kind string

// The kinds of disks.
const (
	Plain    Kind = ""         // a virtio or SATA disk
	CDROM    Kind = "cdrom"    // a disc in a SATA drive, which every installer supports
	Seed     Kind = "seed"     // a SCSI CD-ROM for cloud-init; many cloud kernels support no other kind
	Firmware Kind = "firmware" // not a disk: the UEFI variables
	TPM      Kind = "tpm"      // not a disk: the TPM state (tpm.go)
)

// Spec specifies a machine.
type Spec struct {
	Name        string   `json:"name"`
	CPUs        int      `json:"cpus"`
	MemoryBytes uint64   `json:"memory_bytes"`
	Disks       []Disk   `json:"disks"`
	NICs        []NIC    `json:"nics,omitempty"`
	Kernel      string   `json:"kernel"` // direct boot; "": boot from the first disk
	Initrd      string   `json:"initrd"`
	Append      string   `json:"append"`
	PublicBoot  bool     `json:"public_boot,omitempty"` // see pb.VM
	Boot        []string `json:"boot,omitempty"`        // disks and devices to boot from, in this order, before the others; see pb.VM
	Firmware    string   `json:"firmware,omitempty"`    // UEFI or SecureUEFI; "": BIOS
	Display     string   `json:"display,omitempty"`     // VNC; "": no display
	Guest       Guest    `json:"guest,omitzero"`
	Layout      Layout   `json:"layout,omitzero"`
	Cage        *Cage    `json:"cage,omitempty"` // nil: QEMU runs with the host process's privileges
	Dir         string   `json:"-"`              // the machine's files are in Dir/Name

	Accel  Accel  `json:"-"` // zero: probe /dev/kvm
	QEMU   string `json:"-"` // QEMU binary; "": search for it
	Paused bool   `json:"-"` // start paused; Resume starts the guest
	// BootDirs lists the directories that Kernel and Initrd may come from. If it is empty, any
	// world-readable file is allowed, or with PublicBoot one in cage.DefaultBootDir.
	BootDirs []string `json:"-"`
	// Unfiltered lets QEMU start without its seccomp filter where that is unavailable.
	Unfiltered bool `json:"-"`
	// Incoming makes the machine a migration target that waits for the memory of a machine with the
	// same spec (migrate.go). Land resumes it.
	Incoming bool `json:"-"`
	// TPMState is the initial state of the machine's TPM, if it has one. It is empty for a new TPM.
	TPMState []byte `json:"-"`
	// RelayTPM makes the guest wait until a change of its TPM is saved. The machine's owner must then call
	// Machine.ServeTPM, which release 1.2 does not.
	RelayTPM bool `json:"-"`
}

// The values of Spec.Firmware and Spec.Display.
const (
	UEFI       = platform.UEFI
	SecureUEFI = platform.SecureUEFI
	VNC        = "vnc"
)

// Accel is the accelerator that executes the guest's instructions.
type Accel struct {
	Name string `json:"name"` // kvm or tcg
	Why  string `json:"why"`  // why not kvm
}

// String returns "kvm", or "tcg: why".
func (a Accel) String() string {
	if a.Why == "" {
		return a.Name
	}
	return a.Name + ": " + a.Why
}

// Choose returns KVM if the probe found it usable, and otherwise TCG.
func Choose(r kvm.Result) Accel {
	if r.Usable {
		return Accel{Name: "kvm"}
	}
	return Accel{Name: "tcg", Why: r.Why}
}

// goodName keeps names usable as a directory and inside QEMU's options, where
// a comma would begin the next option.
var goodName = lazy.Regexp(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

// Possible validates the parts of a spec that do not depend on its host or on its disks' locations.
func (s *Spec) Possible() error {
	switch {
	case !goodName().MatchString(s.Name):
		return status.Errorf(status.Invalid, "VM name %q: want 1 to 63 letters, digits, dots, dashes or underscores, beginning with a letter or digit", s.Name)
	case s.CPUs < 1 || s.CPUs > cpusMax:
		return status.Errorf(status.Invalid, "VM %s: %d CPUs; want 1 to %d", s.Name, s.CPUs, cpusMax)
	case s.MemoryBytes < memoryMin || s.MemoryBytes > memoryMax:
		return status.Errorf(status.Invalid, "VM %s: %d bytes of memory; want 16 MiB to 4 TiB", s.Name, s.MemoryBytes)
	case len(s.Disks) > disksMax:
		return status.Errorf(status.TooBig, "VM %s: %d disks; at most %d", s.Name, len(s.Disks), disksMax)
	case s.Kernel == "" && len(s.Disks) == 0:
		return status.Errorf(status.Invalid, "VM %s has neither a disk nor a kernel to boot", s.Name)
	case s.Kernel == "" && (s.Initrd != "" || s.Append != ""):
		return status.Errorf(status.Invalid, "VM %s: an initrd or a kernel command line without a kernel", s.Name)
	}
	return nil
}

// check rejects a spec that QEMU would reject or misinterpret.
func (s *Spec) check() error {
	if err := s.Possible(); err != nil {
		return err
	}
	if s.Accel.Name != "" && s.Accel.Name != "kvm" && s.Accel.Name != "tcg" {
		return status.Errorf(status.Invalid, "VM %s: accelerator %q; want kvm or tcg", s.Name, s.Accel.Name)
	}
	if s.Firmware != "" && s.Firmware != UEFI && s.Firmware != SecureUEFI || s.Display != "" && s.Display != VNC {
		return status.Errorf(status.Invalid, "VM %s: firmware %q and display %q; want uefi, uefi-secure or none, and vnc or none", s.Name, s.Firmware, s.Display)
	}
	for i, d := range s.Disks {
		if len(d.Serial) > 20 {
			return status.Errorf(status.Invalid, "VM %s: serial %q of disk %d is longer than 20 bytes", s.Name, d.Serial, i)
		}
		if _, err := parseURI(d.URI); err != nil {
			return err
		}
	}
	if err := cmp.Or(s.checkNICs(), s.checkSATA()); err != nil {
		return err
	}
	f := filesOf(s.Dir, s.Name)
	for _, sock := range []string{f.monitor, f.qmp, f.console, f.memory, f.disks, f.out} {
		if err := s.checkSocket(sock); err != nil {
			return err
		}
	}
	return nil
}

func (s *Spec) checkSocket(path string) error {
	if len(path) > sunPathMax {
		return status.Errorf(status.Invalid, "VM %s: the path of socket %s has %d bytes, and the limit for a unix socket is %d; use a shorter directory or VM name", s.Name, path, len(path), sunPathMax)
	}
	return nil
}

// server is the address of an NBD export in QEMU's terms.
type server struct {
	Type   string // unix or inet
	Path   string
	Host   string
	Port   string
	Export string
}

// parseURI reads an NBD URI. Source: doc/uri.md of the NBD protocol.
func parseURI(uri string) (server, error) {
	u, err := url.Parse(uri)
	if err != nil {
		return server{}, status.Errorf(status.Invalid, "disk %q is not a valid NBD URI: %w", uri, err)
	}
	export := u.Path
	if len(export) > 0 && export[0] == '/' {
		export = export[1:] // one slash belongs to the URI, further ones to the name
	}
	switch u.Scheme {
	case "nbd+unix":
		sock := nbd.SocketOf(u)
		if sock == "" || len(sock) > sunPathMax {
			return server{}, status.Errorf(status.Invalid, "disk %q: want ?socket=PATH of at most %d bytes", uri, sunPathMax)
		}
		return server{Type: "unix", Path: sock, Export: export}, nil
	case "nbd":
		port := u.Port()
		port = cmp.Or(port, "10809")
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || u.Hostname() == "" {
			return server{}, status.Errorf(status.Invalid, "disk %q: want nbd://HOST:PORT/NAME", uri)
		}
		return server{Type: "inet", Host: u.Hostname(), Port: port, Export: export}, nil
	case "nbds", "nbds+unix":
		return server{}, status.Errorf(status.Unsupported, "disk %q: a machine's disks are attached without TLS; use the host's own unix socket (nbd+unix)", uri)
	}
	return server{}, status.Errorf(status.Invalid, "disk %q: want nbd+unix:///NAME?socket=PATH or nbd://HOST:PORT/NAME", uri)
}

// files holds the paths of one machine. A sandboxed QEMU sees only its logs, the pid file, the
// directory reach (read-only) and the directory own.
type files struct {
	dir, record, pid, monitor, qmp, console, consoleLog, log string

	reach, disks, out string // sockets that QEMU connects to: its disks, and outgoing migration
	own, memory       string // a socket that QEMU creates for incoming migration
	screen            string // likewise, for VNC
	agent             string // the guest agent's socket
	tpm               string // a directory that only its TPM sees
}

func filesOf(dir, name string) files {
	d := filepath.Join(dir, name)
	return files{
		dir:        d,
		record:     filepath.Join(d, "machine.json"),
		pid:        filepath.Join(d, "qemu.pid"),
		qmp:        filepath.Join(d, "qmp.sock"),
		monitor:    filepath.Join(d, "monitor.sock"),
		console:    filepath.Join(d, "console.sock"),
		consoleLog: filepath.Join(d, "console.log"),
		log:        filepath.Join(d, "qemu.log"),
		reach:      filepath.Join(d, "to"),
		disks:      filepath.Join(d, "to", "nbd.sock"),
		out:        filepath.Join(d, "to", "out.sock"),
		own:        filepath.Join(d, "own"),
		memory:     filepath.Join(d, "own", "in.sock"),
		screen:     filepath.Join(d, "own", "vnc.sock"),
		agent:      filepath.Join(d, "agent.sock"),
		tpm:        filepath.Join(d, "tpm"),
	}
}
