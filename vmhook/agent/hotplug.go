// This file hot-plugs disks and vCPUs and forwards requests to the guest agent.

package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// names is a copy-on-write list that is safe for concurrent use.
type names struct {
	mu   sync.Mutex
	list []string // replaced on change, never modified
}

func (n *names) all() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.list
}

func (n *names) has(name string) bool { return slices.Contains(n.all(), name) }

func (n *names) add(name string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.list = append(slices.Clone(n.list), name)
}

func (n *names) remove(name string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.list = slices.DeleteFunc(slices.Clone(n.list), func(x string) bool { return x == name })
}

// Change hot-plugs whatever a running machine lacks compared with its VM's definition. It returns
// descriptions of the changes that take effect only at the next start.
func (a *Agent) Change(ctx context.Context, v *pb.VM) (later []string, err error) {
	e, err := a.find(ctx, v.GetName())
	if err != nil {
		return nil, err
	}
	was := e.m.Spec()
	for _, name := range volumesOf(v) {
		plug := a.plug
		if e.volumes.has(name) {
			plug = a.finishPlug
		}
		if err := plug(ctx, e, v, name); errors.Is(err, status.Unsupported) {
			later = append(later, "disk "+name)
		} else if err != nil {
			return later, err
		}
	}
	for _, d := range was.Disks {
		if slices.Contains(volumesOf(v), d.Name) && diskOf(v, d.Name, "").VhostUser != d.VhostUser {
			later = append(later, "the transport of disk "+d.Name)
		}
	}
	if err := e.m.AddCPUs(ctx, int(v.GetCpus())); errors.Is(err, status.Unsupported) {
		later = append(later, fmt.Sprintf("%d vCPUs", v.GetCpus()))
	} else if err != nil {
		return later, err
	}
	if v.GetMemoryBytes() != was.MemoryBytes {
		later = append(later, ids.FormatSize(v.GetMemoryBytes())+" of memory")
	}
	is := a.spec(v)
	if is.Kernel != was.Kernel || is.Initrd != was.Initrd || is.Append != was.Append {
		later = append(later, "its kernel")
	}
	if !slices.Equal(is.Boot, was.Boot) {
		later = append(later, "its boot order")
	}
	if is.Display != was.Display {
		later = append(later, "its display")
	}
	later = append(later, guestChanges(v, was)...)
	hardware, err := pendingHardware(ctx, e.m, v.Hardware)
	return append(later, hardware...), err
}

// plug attaches a volume and hot-plugs it into the guest.
func (a *Agent) plug(ctx context.Context, e *vm, v *pb.VM, name string) error {
	e.attaching.Lock()
	defer e.attaching.Unlock()
	if e.detached {
		return status.Errorf(status.NotFound, "VM %s has exited", e.name)
	}
	if by := a.UserOf(name); by != "" {
		return reason.Errorf(&pb.Reason{Code: pb.Reason_VOLUME_IN_USE, Volume: name, Vm: by},
			status.Held, "volume %s is in use by VM %s", name, by)
	}
	uri, err := a.cfg.Volumes.Attach(ctx, name)
	if err != nil {
		return fmt.Errorf("VM %s: attach volume %s: %w", e.name, name, err)
	}
	if e.m.Spec().Cage != nil {
		uri = nbd.UnixURI(name, machine.DiskSocketPath(a.cfg.Dir, e.name))
	}
	e.volumes.add(name)
	d := diskOf(v, name, uri)
	d.Epoch = a.epoch(name)
	if err = a.connect(e, e.m.Spec(), d); err == nil {
		err = e.add(ctx, v, d)
	}
	if err != nil {
		return errors.Join(err, a.dropVolume(e, name))
	}
	return nil
}

// finishPlug completes the hot-plug of a volume that an earlier host process has recorded, but not
// given to QEMU.
func (a *Agent) finishPlug(ctx context.Context, e *vm, v *pb.VM, name string) error {
	e.attaching.Lock()
	defer e.attaching.Unlock()
	recorded := func() (machine.Disk, bool) {
		for _, d := range e.m.Spec().Disks {
			if d.Name == name {
				return d, true
			}
		}
		return machine.Disk{}, false
	}
	d, ok := recorded()
	if !ok || e.detached {
		return nil
	}
	if lacks, err := e.m.Lacks(ctx, d); !lacks {
		return err
	}
	err := e.add(ctx, v, d)
	if _, ok := recorded(); !ok { // the next attempt starts over
		return errors.Join(err, a.dropVolume(e, name))
	}
	return err
}

// dropVolume detaches a volume that a machine does not use. The caller must hold e.attaching.
func (a *Agent) dropVolume(e *vm, name string) error {
	e.devices.put(name, nil)
	e.volumes.remove(name)
	return a.detach([]string{name})
}

// unplugWait is how long Unplug waits for the guest to release a disk.
const unplugWait = 10 * time.Second

// Unplug hot-unplugs a disk from a running machine. If the guest releases the disk only after
// Unplug has timed out, the disk is removed then.
func (a *Agent) Unplug(ctx context.Context, name, volume string) error {
	e, err := a.find(ctx, name)
	if err != nil {
		return err
	}
	short, cancel := context.WithTimeout(ctx, unplugWait)
	defer cancel()
	err = a.unplug(short, e, volume)
	if errors.Is(err, status.Timeout) {
		a.background(func() {
			if err := a.unplug(a.ctx, e, volume); err == nil && e.m.Exit() == "" {
				a.cfg.Log.Info("a guest released a disk after the timeout", "vm", name, "volume", volume)
			}
		})
	}
	return err
}

func (a *Agent) unplug(ctx context.Context, e *vm, volume string) error {
	if err := e.m.Unplug(ctx, volume); err != nil {
		return err
	}
	e.attaching.Lock()
	defer e.attaching.Unlock()
	if e.detached || !e.volumes.has(volume) {
		return nil // the machine has exited, or a concurrent call has removed the disk
	}
	return a.dropVolume(e, volume)
}

// Freeze freezes a guest's file systems; see machine.Freeze.
func (a *Agent) Freeze(ctx context.Context, name string) error {
	return a.with(ctx, name, (*machine.Machine).Freeze)
}

// Thaw thaws a guest's file systems. It returns false if they were no longer frozen.
func (a *Agent) Thaw(name string) bool {
	for _, e := range a.running() {
		if e.name == name {
			return e.m.Thaw()
		}
	}
	return false
}

// Exec runs a program in a guest (machine.Exec).
func (a *Agent) Exec(ctx context.Context, name string, argv []string, input []byte) (r machine.Ran, err error) {
	e, err := a.find(ctx, name)
	if err != nil {
		return r, err
	}
	return e.m.Exec(ctx, argv, input)
}

// Ping checks that a guest's agent answers.
func (a *Agent) Ping(ctx context.Context, name string) error {
	e, err := a.find(ctx, name)
	if err != nil {
		return err
	}
	return e.m.Ping(ctx)
}

// Addresses returns a guest's IP addresses, or none if it has no guest agent.
func (a *Agent) Addresses(ctx context.Context, name string) []string {
	e, err := a.find(ctx, name)
	if err != nil {
		return nil
	}
	list, err := e.m.Addresses(ctx)
	if err != nil && !errors.Is(err, status.Unsupported) {
		a.cfg.Log.Debug("cannot get the addresses of a guest", "vm", name, "err", err)
	}
	return list
}
