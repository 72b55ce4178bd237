// Package agent runs the virtual machines of one host.
//
// An Agent attaches a machine's volumes and starts, stops, pauses, reconfigures and migrates it. It
// adopts the machines that kept running while the host process was down, and reports those that
// exited. It does not decide which machines run or where (see vmhook/keeper and placement), and it
// stores nothing on disk beyond the files of vmhook/machine.
package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/nbd/vhost"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
	"github.com/cairnstore/cairn/vmhook/platform"
)

// machinesMax bounds the machines of one host.
const machinesMax = 1024

// detachTimeout limits the detach of one volume after its machine has exited.
const detachTimeout = 30 * time.Second

// Volumes is the part of the host's gateway that an agent uses.
type Volumes interface {
	// Attach attaches a volume to this host and returns its NBD URI, which stays the same across
	// restarts of the host process. It is idempotent.
	Attach(ctx context.Context, name string) (uri string, err error)
	// Detach detaches a volume. It returns status.NotFound if the volume is not attached here.
	Detach(ctx context.Context, name string) error
	// Expect prepares for a volume of sizeBytes that is attached to host from and will be handed
	// over. It returns the URI at which the volume can be opened. Detach cancels the expectation.
	Expect(name, from string, sizeBytes uint64) (uri string)
	// TakeBack attaches a volume even if another host has it attached.
	TakeBack(ctx context.Context, name string) error
}

// Config configures an Agent.
type Config struct {
	Dir     string // holds the machines' files
	Volumes Volumes
	Vhost   *vhost.Server // serves the attached volumes as vhost-user-blk disks; nil: such disks are refused
	Log     *slog.Logger  // nil: slog.Default()
	Retries *retry.Set    // lists TPM states that cannot be saved; may be nil
	// OnExit, if not nil, is called on its own goroutine after a machine has exited for any reason
	// and its volumes are detached. It must not call the agent's Close.
	OnExit func(vm, why string)
	// OnNews, if not nil, is told when a guest stalls, runs again, or crashes without ending its machine. It
	// must not block.
	OnNews func(vm, what string)
	// Here, if not nil, is called before an adopted machine's disks are reattached. It returns
	// status.Fenced if the VM has left this host: another host may have written to the disks, so
	// the guest must not continue.
	Here func(ctx context.Context, vm string) error
	// OnStartDisk, if not nil, is called for each volume of a VM that starts, before anything opens it.
	OnStartDisk func(volume string)
	// RenewSeed, if not nil, is called before a VM with a stale seed starts. The volume is attached.
	RenewSeed func(ctx context.Context, vm, volume string)
	// Epoch, if not nil, returns the epoch in which this host has a volume attached, or 0 if it has
	// not.
	Epoch func(volume string) uint32
	// RelayTPM, if not nil, returns machine.Spec.RelayTPM for a VM that starts or arrives.
	RelayTPM func() bool
	Accel    machine.Accel // zero: probe /dev/kvm
	QEMU     string        // QEMU binary; "": search for it

	Network    Network    // initial network configuration for the machines' NICs
	Isolation  *Isolation // nil: machines run with this process's privileges
	BootDirs   []string   // see machine.Spec
	Unfiltered bool       // see machine.Spec

	// Listen and Dial enable live migration and may be nil. Listen opens ports on the storage
	// network to receive one machine's memory and returns their address. Dial connects to such an
	// address.
	Listen func() (ls []net.Listener, addr string, err error)
	Dial   func(ctx context.Context, addr string) (net.Conn, error)
}

// Agent manages the machines of one host. Its methods are safe for concurrent use; calls for the
// same machine are serialised.
type Agent struct {
	cfg Config
	wg  sync.WaitGroup
	ctx context.Context // cancelled by Close
	end context.CancelFunc

	accel    accelerator
	failures failures
	platform *platform.Tracker

	cageMu    sync.Mutex // guards the three fields below
	cageTried bool
	cageless  string // why machines are not isolated
	limitless string // why they have no resource limits

	reapMu sync.Mutex        // guards reaped, and is held while one of its records is deleted
	reaped map[string]string // directories of the machines that await Forget, by name

	network atomic.Pointer[Network] // the networks currently available to NICs

	mu     sync.Mutex
	vms    map[string]*vm // running, starting or just exited; ≤ machinesMax
	closed bool

	refusing bool // see RefuseStarts; guarded by mu
}

// vm is one machine of the agent.
type vm struct {
	name        string
	volumes     names                  // the volumes of its disks
	devices     devices                // the back ends of its vhost-user-blk disks
	uid         int                    // its dedicated user; 0: none. Guarded by the agent's mu
	socket      net.Listener           // its private NBD socket; nil: it uses the host's
	helpers     map[string][]io.Closer // helpers of its NICs, by NIC name; closed when it exits. Guarded by attaching once it runs
	consoleUser string                 // who holds its console; "": free. Guarded by the agent's mu

	m    *machine.Machine // set once, before started is closed; nil if the start failed
	gone chan struct{}    // closed when it has exited and its volumes are detached
	// started is closed when m is set or the start has failed.
	started chan struct{}
	err     error // error of the cleanup after its exit; set before gone is closed

	stopReason atomic.Pointer[string]         // why this agent is stopping it; nil: it is not
	stalled    atomic.Pointer[machine.Status] // while its guest has been stalled for stallGrace
	sent       atomic.Bool                    // all of it has been sent to another host
	served     atomic.Bool                    // it has been given its disks, and no other writer has had them since it started

	savingTPM sync.Mutex // guards savedTPM, and serialises the writes of the TPM's volume
	savedTPM  []byte     // the TPM state that its volume is known to have

	handedOver atomic.Bool                        // another host has its volumes, and gets the TPM's state with the memory
	endTPMSave atomic.Pointer[context.CancelFunc] // interrupts the latest write of the TPM's volume

	attaching sync.Mutex // guards detached, and serialises Attach and Detach
	detached  bool       // it has exited, so nothing more may be attached for it
}

// New returns an agent without machines. Call Adopt to take over those that are running.
func New(cfg Config) *Agent {
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	a := &Agent{cfg: cfg, vms: map[string]*vm{}, reaped: map[string]string{}}
	a.accel.init(cfg.Accel)
	a.platform = platform.NewTracker(platform.System{QEMU: cfg.QEMU}, func() string { return a.accel.get().Name })
	if a.mustIsolate() {
		a.platform.Check = a.requireCage
	}
	a.SetNetwork(cfg.Network)
	a.ctx, a.end = context.WithCancel(context.Background())
	return a
}

// SetNetwork sets the networks available to NICs. It affects only NICs created afterwards.
func (a *Agent) SetNetwork(n Network) { a.network.Store(&n) }

// Start attaches the machine's volumes and starts it. It returns once QEMU is running, while the
// guest boots. On failure the volumes are detached.
func (a *Agent) Start(ctx context.Context, v *pb.VM) error {
	a.awaitLeftover(ctx, v.GetName())
	// A leftover target of a migration that will never complete must not block the start.
	if err := a.Abandon(ctx, v.GetName()); err != nil && !errors.Is(err, status.NotFound) && !errors.Is(err, status.Conflict) {
		return err
	}
	e, err := a.reserve(v)
	if err != nil {
		return err
	}
	a.Forget(e.name)
	m, err := a.start(ctx, v, e)
	if err != nil {
		a.drop(e, nil)
		a.wg.Done()
		return err
	}
	e.served.Store(true)
	a.watch(e, m)
	return nil
}

// volumesOf lists a machine's volumes in the order of its disks.
func volumesOf(v *pb.VM) []string {
	var out []string
	if v.GetVolume() != "" {
		out = append(out, v.GetVolume())
	}
	return append(out, v.GetDisks()...)
}

// reserve registers a machine that is about to start and adds it to a.wg. Either watch or, if the
// start fails, the caller must call a.wg.Done.
func (a *Agent) reserve(v *pb.VM) (*vm, error) {
	e := &vm{name: v.GetName(), helpers: map[string][]io.Closer{}, gone: make(chan struct{}), started: make(chan struct{})}
	e.volumes.list = volumesOf(v)
	seen := map[string]bool{}
	for _, name := range e.volumes.list {
		if seen[name] {
			return nil, status.Errorf(status.Invalid, "VM %s lists volume %s twice", e.name, name)
		}
		seen[name] = true
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed || a.refusing {
		return nil, status.Errorf(status.Shutdown, "the host is shutting down")
	}
	if a.vms[e.name] != nil {
		return nil, status.Errorf(status.Exists, "VM %s is already running", e.name)
	}
	if len(a.vms) >= machinesMax {
		return nil, platform.Fault(status.Errorf(status.TooBig, "VM %s: the host runs %d VMs, which is the limit", e.name, machinesMax))
	}
	for _, other := range a.vms {
		for _, name := range other.volumes.all() {
			if seen[name] {
				return nil, reason.Errorf(&pb.Reason{Code: pb.Reason_VOLUME_IN_USE, Volume: name, Vm: other.name},
					status.Held, "VM %s: volume %s is in use by VM %s", e.name, name, other.name)
			}
		}
	}
	a.vms[e.name] = e
	a.wg.Add(1)
	return e, nil
}

// start does the work of Start after the reservation.
func (a *Agent) start(ctx context.Context, v *pb.VM, e *vm) (*machine.Machine, error) {
	if err := a.checkPlatform(ctx, v); err != nil {
		return nil, err
	}
	spec := a.spec(v)
	spec.Layout = machine.LayoutFor(v.Hardware)
	attached := 0
	fail := func(err error) (*machine.Machine, error) {
		return nil, errors.Join(err, a.shut(e), a.detach(e.volumes.all()[:attached]))
	}
	for _, name := range e.volumes.all() {
		uri, err := a.cfg.Volumes.Attach(ctx, name)
		if errors.Is(err, status.Permission) { // its key is wrong, or its key service refuses it
			err = platform.Fault(err)
		}
		if err != nil {
			return fail(fmt.Errorf("VM %s: attach volume %s: %w", e.name, name, err))
		}
		attached++
		if a.cfg.OnStartDisk != nil {
			a.cfg.OnStartDisk(name)
		}
		d := diskOf(v, name, uri)
		d.Epoch = a.epoch(name)
		switch d.Kind {
		case machine.Firmware:
			err = fillUEFI(ctx, uri, spec.Firmware)
		case machine.TPM:
			spec.TPMState, err = loadTPM(ctx, uri)
		case machine.Seed:
			if v.StaleSeed != nil && a.cfg.RenewSeed != nil {
				a.cfg.RenewSeed(ctx, v.Name, name)
			}
		}
		if err != nil {
			return fail(fmt.Errorf("VM %s: %w", e.name, err))
		}
		spec.Disks = append(spec.Disks, d)
	}
	if err := a.isolate(e, &spec); err != nil {
		return fail(platform.Fault(err))
	}
	m, err := a.startWith(ctx, e, v.Nics, spec)
	if err != nil {
		return fail(blame(&spec, err))
	}
	return m, nil
}

// spec returns a machine's specification without its disks.
func (a *Agent) spec(v *pb.VM) machine.Spec {
	return machine.Spec{
		Name: v.GetName(), CPUs: int(v.GetCpus()), MemoryBytes: v.GetMemoryBytes(),
		Kernel: v.GetKernel(), Initrd: v.GetInitrd(), Append: v.GetAppend(), PublicBoot: v.GetPublicBoot(),
		Boot: v.GetBoot(), Firmware: v.GetFirmware(), Display: v.GetDisplay(), Guest: guestOf(v),
		Dir: a.cfg.Dir, QEMU: a.cfg.QEMU, Paused: v.GetDesired() == "paused", Accel: a.accel.get(),
		BootDirs: a.cfg.BootDirs, Unfiltered: a.cfg.Unfiltered, RelayTPM: a.cfg.RelayTPM != nil && a.cfg.RelayTPM(),
	}
}

func (a *Agent) epoch(volume string) uint32 {
	if a.cfg.Epoch == nil {
		return 0
	}
	return a.cfg.Epoch(volume)
}

// Epochs returns the epochs that a running machine's volumes had when its guest began to use them
// on this host.
func (a *Agent) Epochs(ctx context.Context, name string) (map[string]uint32, error) {
	e, err := a.find(ctx, name)
	if err != nil {
		return nil, err
	}
	return e.m.Epochs(), nil
}

// diskOf describes a volume as a disk. The serial number is the volume's name, truncated to
// virtio's limit.
func diskOf(v *pb.VM, volume, uri string) machine.Disk {
	sata := state.SATAOf(v, volume)
	return machine.Disk{Name: volume, URI: uri, Serial: volume[:min(len(volume), 20)], Kind: machine.Kind(v.GetRoles()[volume]),
		Slot: int(v.GetHardware().GetDiskSlots()[volume]), VhostUser: v.GetTransports()[volume] == state.TransportVhostUser,
		SATA: sata != nil, Port: int(sata.GetPort())}
}

// watch publishes a started machine and cleans up when it exits.
func (a *Agent) watch(e *vm, m *machine.Machine) {
	e.m = m
	close(e.started)
	go func() {
		defer a.wg.Done()
		a.wg.Go(func() { a.supervise(e) })
		unkept := a.keepTPM(e)
		select {
		case <-m.Done():
		case <-a.ctx.Done():
			m.Release()
			e.attaching.Lock()
			e.devices.close()
			err := e.closeNICHelpers()
			e.attaching.Unlock()
			a.drop(e, errors.Join(status.Errorf(status.Shutdown, "VM %s: the host process is shutting down; the VM keeps running", e.name), err))
			return
		}
		m.Release() // this also waits for QEMU's last events, which have the reason
		why := m.Exit()
		if m.Status().Crashed {
			a.failures.add(e.name, why)
		}
		if fate := e.stopReason.Load(); fate != nil {
			why = *fate
		}
		e.attaching.Lock()
		e.detached = true
		err := errors.Join(unkept, a.shut(e), a.release(e))
		e.attaching.Unlock()
		a.drop(e, err)
		a.report(e.name, why, err)
	}()
}

// Asked is the exit reason of a machine that was stopped by Stop.
const Asked = "stopped on request"

// drop removes a machine from the table and wakes the goroutines that wait for it.
func (a *Agent) drop(e *vm, err error) {
	a.mu.Lock()
	delete(a.vms, e.name)
	a.mu.Unlock()
	e.err = err
	if e.m == nil {
		close(e.started)
	}
	close(e.gone)
}

func (a *Agent) report(name, why string, err error) {
	if err != nil {
		a.cfg.Log.Error("VM exited, but its cleanup failed", "vm", name, "why", why, "err", err)
	} else {
		a.cfg.Log.Info("VM exited", "vm", name, "why", why)
	}
	if a.cfg.OnExit != nil {
		a.cfg.OnExit(name, why)
	}
}

// detach detaches all of the volumes, continuing after errors.
func (a *Agent) detach(volumes []string) error {
	var failed error
	for _, name := range volumes {
		ctx, cancel := context.WithTimeout(context.Background(), detachTimeout)
		err := a.cfg.Volumes.Detach(ctx, name)
		cancel()
		if err != nil && !errors.Is(err, status.NotFound) {
			failed = errors.Join(failed, fmt.Errorf("detach volume %s: %w", name, err))
		}
	}
	return failed
}

// find returns a running machine, waiting for one that is starting.
func (a *Agent) find(ctx context.Context, name string) (*vm, error) {
	a.mu.Lock()
	e := a.vms[name]
	a.mu.Unlock()
	if e != nil {
		select {
		case <-e.started:
		case <-ctx.Done():
		}
		select {
		case <-e.started:
		default:
			return nil, status.Errorf(status.Timeout, "VM %s is still starting: %w", name, ctx.Err())
		}
	}
	if e == nil || e.m == nil {
		return nil, status.Errorf(status.NotFound, "VM %s is not running on this host", name)
	}
	return e, nil
}

// Stop stops a machine (see machine.Stop for force and ctx) and returns once its volumes are
// detached.
func (a *Agent) Stop(ctx context.Context, name string, force bool) error {
	e, err := a.find(ctx, name)
	if err != nil {
		return err
	}
	if !force && e.m.Arriving() {
		return status.Errorf(status.Conflict, "VM %s is migrating from another host; retry when the migration has finished", name)
	}
	return e.stop(ctx, force, Asked)
}

func (e *vm) stop(ctx context.Context, force bool, why string) error {
	e.stopReason.Store(&why)
	if err := e.m.Stop(ctx, force); err != nil {
		e.stopReason.CompareAndSwap(&why, nil)
		return err
	}
	<-e.gone
	return e.err
}

// End forcibly stops a machine that must not continue. OnExit receives why.
func (a *Agent) End(ctx context.Context, name, why string) error {
	e, err := a.find(ctx, name)
	if err != nil {
		return err
	}
	return e.stop(ctx, true, why)
}

// UserOf returns the name of the VM on this host that uses a volume as a disk, or "" if there is
// none.
func (a *Agent) UserOf(volume string) string {
	for _, e := range a.running() {
		if e.volumes.has(volume) && e.m.Exit() == "" {
			return e.name
		}
	}
	return ""
}

// Volumes returns the volumes of a running machine.
func (a *Agent) Volumes(name string) []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	if e := a.vms[name]; e != nil {
		return e.volumes.all()
	}
	return nil
}

// Pause stops the guest's vCPUs.
func (a *Agent) Pause(ctx context.Context, name string) error {
	e, err := a.find(ctx, name)
	if err != nil {
		return err
	}
	if e.m.Halted() {
		return status.Errorf(status.Conflict, "cannot pause VM %s: it is shutting down together with its host", name)
	}
	return e.m.Pause(ctx)
}

// Resume resumes a paused guest.
func (a *Agent) Resume(ctx context.Context, name string) error {
	return a.with(ctx, name, (*machine.Machine).Resume)
}

// Reset hard-resets a guest; see machine.Reset.
func (a *Agent) Reset(ctx context.Context, name string) error {
	return a.with(ctx, name, (*machine.Machine).Reset)
}

// Reboot shuts a guest down and boots it again; see machine.Reboot.
func (a *Agent) Reboot(ctx context.Context, name string, grace time.Duration) error {
	return a.with(ctx, name, func(m *machine.Machine, ctx context.Context) error { return m.Reboot(ctx, grace) })
}

func (a *Agent) with(ctx context.Context, name string, do func(*machine.Machine, context.Context) error) error {
	e, err := a.find(ctx, name)
	if err != nil {
		return err
	}
	return do(e.m, ctx)
}

// Show returns a machine's status.
func (a *Agent) Show(ctx context.Context, name string) (machine.Status, error) {
	e, err := a.find(ctx, name)
	if err != nil {
		return machine.Status{}, err
	}
	return e.status(), nil
}

// LastLines returns the end of the logs of a machine that ran on this host; see machine.LastLines.
func (a *Agent) LastLines(name string) []string {
	return machine.LastLines(a.cfg.Dir, name, lastLines)
}

// lastLines is how many lines of each log are shown to users.
const lastLines = 20

// List returns the status of all machines, sorted by name. It omits machines that are still
// starting.
func (a *Agent) List() []machine.Status {
	var out []machine.Status
	for _, e := range a.running() {
		out = append(out, e.status())
	}
	return out
}

// running returns the machines that have started, sorted by name.
func (a *Agent) running() []*vm {
	a.mu.Lock()
	defer a.mu.Unlock()
	var out []*vm
	for _, e := range a.vms {
		select {
		case <-e.started:
			if e.m != nil {
				out = append(out, e)
			}
		default:
		}
	}
	sort.Slice(out, func(i, j int) bool { return out[i].name < out[j].name })
	return out
}

// Refresh notifies the running guest that uses a volume of its new size, which the volume's NBD
// export must already have. It does nothing if no guest uses the volume.
func (a *Agent) Refresh(ctx context.Context, volume string, sizeBytes uint64) error {
	var failed error
	for _, e := range a.running() {
		for _, d := range e.m.Spec().Disks {
			if d.Name != volume || d.Kind != machine.Plain || d.SATA { // see machine.Grow
				continue
			}
			if !d.VhostUser {
				failed = errors.Join(failed, e.m.Grow(ctx, d.Slot, sizeBytes))
			} else if device := e.devices.all()[volume]; device != nil {
				failed = errors.Join(failed, device.Resized())
			}
		}
	}
	return failed
}

// Close shuts the agent down and leaves the machines running for the next agent to adopt.
func (a *Agent) Close() {
	a.mu.Lock()
	a.closed = true
	a.mu.Unlock()
	a.end()
	a.wg.Wait()
}
