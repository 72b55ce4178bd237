// Package gate implements the NIC firewall: eBPF programs that filter packets between a guest's tap
// device and its bridge, in both directions.
//
// The programs drop all traffic once the host's lease has expired, packets with a spoofed source
// address, and packets of other VLANs. They also add and remove the VLAN tag and apply inbound
// rules and a bandwidth limit. They run in the kernel and need no live process. The package does not create taps (see
// vmhook/internal/nic) and does not know who grants the lease.
package gate

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/rlimit"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// Gate holds the expiry time of a host's lease, which the programs on the host's taps read. All
// processes that open it with the same directory share it.
type Gate struct {
	lease *ebpf.Map // a single value: CLOCK_BOOTTIME in nanoseconds
}

// file records the kernel's ID and the name of a directory's lease map. The name is unique, so an
// ID recorded before a reboot is not mistaken for another map.
const file = "gate"

// Open returns the Gate of a directory. If no process or tap references it any more, Open creates a
// new one, which blocks all traffic. Open requires root.
func Open(dir string) (*Gate, error) {
	g, err := open(dir)
	if errors.Is(err, unix.EPERM) {
		return nil, status.Errorf(status.Permission, "bridged NICs require the host process to run as root: %w", err)
	}
	if err != nil {
		return nil, status.Errorf(status.IO, "cannot set up the NIC firewall: %w", err)
	}
	return g, nil
}

func open(dir string) (g *Gate, err error) {
	if err := rlimit.RemoveMemlock(); err != nil { // kernels before 5.11 charge maps to this limit
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil { // the fencing agent may start before the host has ever run
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(dir, file), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := linux.Lock(f, unix.LOCK_EX); err != nil {
		return nil, err
	}
	note, err := io.ReadAll(f)
	if err != nil {
		return nil, err
	}
	var id ebpf.MapID
	var name string
	if n, _ := fmt.Sscan(string(note), &id, &name); n == 2 {
		m, err := find(id, name)
		if m != nil || err != nil {
			return &Gate{m}, err
		}
	}
	name = "cairn_" + rand.Text()[:9] // the kernel keeps 15 characters
	m, err := ebpf.NewMap(&ebpf.MapSpec{Name: name, Type: ebpf.Array, KeySize: 4, ValueSize: 8, MaxEntries: 1})
	if err != nil {
		return nil, err
	}
	info, err := m.Info()
	if err == nil {
		id, _ = info.ID()
		note = fmt.Appendf(nil, "%d %s\n", id, name)
		err = errors.Join(f.Truncate(0), func() error { _, err := f.WriteAt(note, 0); return err }())
	}
	if err != nil {
		return nil, errors.Join(err, m.Close())
	}
	return &Gate{m}, nil
}

// find returns the map with the given ID if its name matches too, and otherwise nil.
func find(id ebpf.MapID, name string) (*ebpf.Map, error) {
	m, err := ebpf.NewMapFromID(id)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	info, err := m.Info()
	if err == nil && info.Name == name {
		return m, nil
	}
	return nil, errors.Join(err, m.Close())
}

// Close releases the handle. Attached programs keep passing traffic until the lease expires.
func (g *Gate) Close() error { return g.lease.Close() }

// Until lets packets pass until CLOCK_BOOTTIME (linux.SinceBoot) reaches end; 0 blocks them at
// once. It makes one system call and allocates no memory.
func (g *Gate) Until(end time.Duration) error {
	if err := g.lease.Put(uint32(0), uint64(max(end, 0))); err != nil {
		return status.Errorf(status.IO, "cannot update the lease expiry in the NIC firewall: %w", err)
	}
	return nil
}

// End returns the time last passed to Until by any process.
func (g *Gate) End() (time.Duration, error) {
	var end uint64
	if err := g.lease.Lookup(uint32(0), &end); err != nil {
		return 0, status.Errorf(status.IO, "cannot read the lease expiry from the NIC firewall: %w", err)
	}
	return time.Duration(end), nil
}
