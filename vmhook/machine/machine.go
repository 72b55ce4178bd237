// Package machine runs one virtual machine: a QEMU process whose disks are cairn volumes served
// over NBD or vhost-user-blk, and which outlives the host process that started it.
//
// Start launches a machine and Find adopts a running one. A Machine can be stopped, paused, resumed
// and reconfigured, and it automatically resumes a guest that was paused by a disk error. It also
// performs QEMU's part of a live migration (see migrate.go). Attaching volumes and tracking the
// machines of a host are left to vmhook/agent.
//
// A machine's files are in DIR/NAME:
//   - machine.json: the record needed to adopt it
//   - qemu.pid: locked by QEMU while it runs, so that there is at most one
//   - monitor.sock: the monitor used by this package
//   - qmp.sock: a second monitor for users and tools
//   - console.sock and console.log: the serial port
//   - qemu.log: QEMU's output
//   - HASH.vhost: the socket of each vhost-user-blk disk
//   - tpm: the TPM's state while the machine runs
//   - tpm.sock: on which the TPM's relay asks for that state to be saved
package machine

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/cage"
	"github.com/cairnstore/cairn/vmhook/kvm"
	"github.com/cairnstore/cairn/vmhook/platform"
	"github.com/cairnstore/cairn/vmhook/qmp"
)

// Machine is one running QEMU process. Its methods are safe for concurrent use.
type Machine struct {
	spec  Spec
	files files
	accel Accel
	proc  *process

	ctx     context.Context // cancelled by Release and when QEMU exits
	done    chan struct{}   // closed when QEMU has exited and its sockets are removed
	release context.CancelFunc
	wg      sync.WaitGroup

	ops      sync.Mutex // held by operations that must not overlap: stop, pause, resume, grow, heal
	talking  sync.Mutex // serialises commands to the guest agent
	freezing sync.Mutex // guards the next two
	frozen   int        // number of Freeze calls in effect
	thaw     *time.Timer
	late     chan struct{} // capacity 1: the guest's clock may be behind

	asking sync.Mutex // held from querying QEMU's state until it is stored, so that the newest reply wins

	mu        sync.Mutex
	rec       record
	client    *qmp.Client   // nil while there is no connection
	changed   chan struct{} // closed and replaced at each change of client or state
	state     string        // as reported by QEMU: running, paused, io-error, …
	stopping  bool          // disables the healer
	released  bool          // Release has been called
	ioErrors  uint64
	boots     int           // counts Reset and Reboot
	trouble   string        // why the guest is paused or unreachable; "" if healthy
	shutdown  string        // QEMU's reason for exiting, from its last event
	heal      chan struct{} // capacity 1: wakes the healer
	migrating bool          // its memory is being sent; pausing and resizing are refused
	downtime  time.Duration // the limit of that migration
	aborting  bool          // that migration was given up, but QEMU may not have ended it yet
	version   string        // of QEMU, from its monitor's greeting
	stopped   time.Time     // when its vCPUs were last seen to stop

	unanswered  time.Time // since when QEMU owes the answer to a query of its state; zero if it does not
	recovery    string    // see Status
	recoveredAt time.Time
}

// Status is the current state of a machine.
type Status struct {
	Name     string
	State    string // running, paused, arriving, io-error (waits for its disk), unreachable, stopped, or another state of QEMU
	Detail   string // why, when State needs an explanation
	Accel    string // kvm, or tcg and why not kvm
	PID      int
	Console  string // unix socket of the serial console
	Log      string // file with all console output
	QMP      string // unix socket of the spare monitor
	IOErrors uint64 // how often a disk error paused the guest since Start or Find
	Shared   bool   // its memory is shared, so it can have vhost-user-blk disks

	Stalled     bool   // the guest should run, but does not or is not known to; Detail says why
	Crashed     bool   // it cannot go on; Detail says why
	Recovery    string // its last crash that needed no new QEMU process
	RecoveredAt time.Time
}

// startTimeout bounds a start when the caller's context does not.
const startTimeout = 30 * time.Second

// Start starts a machine and returns when its monitor responds, while the guest boots. The context
// limits only the start.
func Start(ctx context.Context, spec Spec) (*Machine, error) {
	dir, err := filepath.Abs(spec.Dir)
	if err != nil {
		return nil, status.Errorf(status.IO, "VM directory: %w", err)
	}
	spec.Dir = dir
	if err := spec.check(); err != nil {
		return nil, err
	}
	spec.numberNICs()
	program, err := preconditions(&spec)
	if err != nil {
		return nil, err
	}
	if spec.Accel.Name == "" {
		spec.Accel = Choose(kvm.Probe(ctx))
	}
	if err := spec.assignLayout(); err != nil {
		return nil, err
	}
	for _, d := range spec.vhostDisks() {
		if err := spec.checkVhostDisk(d); err != nil {
			return nil, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	m, err := launch(ctx, spec, program, true)
	switch {
	case err == nil || !noSandbox(err):
	case spec.Unfiltered:
		return launch(ctx, spec, program, false)
	default:
		err = status.Errorf(status.Unsupported, "%w. This QEMU or kernel cannot filter system calls (seccomp), which VMs require by default: set "+
			"vm_unfiltered = true in the host's configuration to allow it", err)
	}
	return m, err
}

// preconditions checks for problems that QEMU would report less clearly, and that the machine is
// not already running. It returns the path of the QEMU binary.
func preconditions(s *Spec) (string, error) {
	program, err := platform.System{QEMU: s.QEMU}.FindQEMU()
	if err != nil {
		return "", fmt.Errorf("VM %s: %w", s.Name, err)
	}
	for _, file := range []string{s.Kernel, s.Initrd} {
		if file == "" {
			continue
		}
		boot, err := (&cage.Cage{BootDirs: s.BootDirs, PublicBoot: s.PublicBoot}).OpenBoot(file)
		if err == nil {
			err = boot.Close()
		}
		if err != nil {
			return "", status.Errorf(bootKind(err), "VM %s: %w", s.Name, err)
		}
	}
	rec, err := loadRecord(s.Dir, s.Name)
	if errors.Is(err, status.NotFound) {
		return program, nil
	}
	if err != nil {
		return "", err
	}
	pid, err := rec.livePID(filesOf(s.Dir, s.Name))
	if err != nil {
		return "", err
	}
	if pid != 0 {
		return "", status.Errorf(status.Exists, "VM %s is already running (pid %d)", s.Name, pid)
	}
	return program, nil
}

// noSandbox reports whether err means that QEMU or the kernel does not support -sandbox. It matches
// the text of QEMU's log, so other start errors, including those of package cage, must avoid these
// words.
func noSandbox(err error) bool {
	return strings.Contains(err.Error(), "sandbox") || strings.Contains(err.Error(), "seccomp")
}

// launch starts QEMU and waits until its monitor responds.
func launch(ctx context.Context, spec Spec, program string, sandbox bool) (*Machine, error) {
	f := filesOf(spec.Dir, spec.Name)
	boot, err := linux.BootID()
	if err != nil {
		return nil, err
	}
	args, err := argv(&spec, f, spec.Accel, sandbox)
	if err != nil {
		return nil, err
	}
	rec := record{Version: recordVersion, Spec: spec, Accel: spec.Accel, BootID: boot, Paused: spec.Paused, Incoming: spec.Incoming}
	if err := prepareDir(f, &rec); err != nil {
		return nil, err
	}
	proc, err := spawn(&rec, program, args, f)
	if err != nil {
		return nil, errors.Join(err, Forget(spec.Dir, spec.Name))
	}
	rec.PID = proc.pid
	if rec.Start, err = startTicks(proc.pid); err == nil {
		err = rec.save(f)
	}
	if err != nil {
		return nil, abandon(proc, &spec, err)
	}
	m := newMachine(rec, f, proc)
	if err := m.do(ctx, "query-status", nil, nil); err != nil {
		err = m.startError(ctx, err)
		m.Release()
		return nil, abandon(proc, &spec, err)
	}
	if spec.Cage != nil { // QEMU has written its pid as seen inside its PID namespace
		if err := os.WriteFile(f.pid, fmt.Appendln(nil, proc.pid), 0o600); err != nil {
			m.note("its pid file is wrong: " + err.Error())
		}
	}
	return m, nil
}

// prepareDir creates the machine's directory. The previous run's logs are kept as FILE.old, so that
// logs do not pile up.
func prepareDir(f files, rec *record) error {
	if err := os.MkdirAll(f.dir, 0o700); err != nil {
		return status.Errorf(status.IO, "VM directory: %w", err)
	}
	for _, log := range []string{f.consoleLog, f.log} {
		if err := os.Rename(log, log+".old"); err != nil && !errors.Is(err, os.ErrNotExist) {
			return status.Errorf(status.IO, "VM log: %w", err)
		}
	}
	if err := rec.Spec.Cage.createFiles(f); err != nil {
		return status.Errorf(status.IO, "VM directory: %w", err)
	}
	return rec.save(f)
}

// abandon kills a process whose start failed, waits for it, and removes everything but its logs.
func abandon(proc *process, s *Spec, why error) error {
	if err := proc.kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("%w; and QEMU (pid %d) could not be killed: %v", why, proc.pid, err)
	}
	<-proc.done
	return errors.Join(why, Forget(s.Dir, s.Name))
}

// ErrQEMUExited is part of the error of a start that QEMU has refused.
var ErrQEMUExited = errors.New("QEMU exited immediately")

// startError explains why the monitor never responded.
func (m *Machine) startError(ctx context.Context, err error) error {
	select {
	case <-m.proc.done:
		return status.Errorf(status.Invalid, "VM %s: %w (%s): %s", m.spec.Name, ErrQEMUExited, m.proc.reason(), lastLines(m.files.log, 5))
	default:
	}
	if ctx.Err() != nil {
		return status.Errorf(status.Timeout, "VM %s: QEMU started but its monitor did not respond: %w; its log: %s", m.spec.Name, err, lastLines(m.files.log, 5))
	}
	return err
}

// Find adopts a running machine, typically after a restart of the host process. It returns
// status.NotFound if no machine of that name is running.
func Find(dir, name string) (*Machine, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, status.Errorf(status.IO, "VM directory: %w", err)
	}
	if !goodName().MatchString(name) {
		return nil, status.Errorf(status.Invalid, "%q is not a valid VM name", name)
	}
	rec, err := loadRecord(dir, name)
	if err != nil {
		return nil, err
	}
	f := filesOf(dir, name)
	pid, err := rec.livePID(f)
	if err != nil {
		return nil, err
	}
	if pid == 0 {
		return nil, status.Errorf(status.NotFound, "VM %s is not running", name)
	}
	proc, err := adopt(pid)
	if err != nil {
		return nil, err
	}
	if rec.PID == 0 {
		rec.PID = pid
		if rec.Start, err = startTicks(pid); err != nil {
			return nil, err
		}
		if err := rec.save(f); err != nil {
			return nil, err
		}
	}
	return newMachine(*rec, f, proc), nil
}

// List returns the names of the machines that have a record in dir. Use Find to learn which are
// running.
func List(dir string) ([]string, error) {
	found, err := filepath.Glob(filepath.Join(dir, "*", "machine.json"))
	if err != nil {
		return nil, status.Errorf(status.Invalid, "VM directory %q: %w", dir, err)
	}
	var names []string
	for _, f := range found {
		names = append(names, filepath.Base(filepath.Dir(f)))
	}
	return names, nil
}

// Volumes returns the names of the disks of a machine that was started in dir, even if it has
// exited.
func Volumes(dir, name string) ([]string, error) {
	rec, err := loadRecord(dir, name)
	if err != nil {
		return nil, err
	}
	var names []string
	for _, d := range rec.Spec.Disks {
		names = append(names, d.Name)
	}
	return names, nil
}

// Rebooted reports whether a machine was started before the host's last restart, or halted for one.
func Rebooted(dir, name string) (bool, error) {
	rec, err := loadRecord(dir, name)
	if err != nil {
		return false, err
	}
	boot, err := linux.BootID()
	return err == nil && (rec.BootID != boot || rec.Halted), err
}

// newMachine starts monitoring a process.
func newMachine(rec record, f files, proc *process) *Machine {
	m := &Machine{
		spec: rec.Spec, files: f, accel: rec.Accel, proc: proc, rec: rec,
		done: make(chan struct{}), changed: make(chan struct{}), heal: make(chan struct{}, 1), late: make(chan struct{}, 1), state: "unreachable",
	}
	m.ctx, m.release = context.WithCancel(context.Background())
	go m.awaitEnd()
	m.wg.Go(m.monitor)
	m.wg.Go(m.healer)
	m.wg.Go(m.clockKeeper)
	if rec.Frozen {
		m.wg.Go(m.thawNow)
	}
	return m
}

// awaitEnd waits for QEMU to exit, even after Release, and closes Done. It removes the sockets that
// a killed QEMU leaves, so that no client connects to a dead machine. After Release that is left to
// the machine's next owner.
func (m *Machine) awaitEnd() {
	<-m.proc.done
	m.mu.Lock()
	released := m.released
	m.mu.Unlock()
	m.release()
	defer close(m.done)
	if released {
		return
	}
	for _, sock := range []string{m.files.monitor, m.files.qmp, m.files.console, m.files.agent, m.files.memory, m.files.screen} {
		if err := os.Remove(sock); err != nil && !errors.Is(err, os.ErrNotExist) {
			m.note("cannot remove a socket: " + err.Error())
		}
	}
}

// Spec returns the specification that the machine was started from, including later changes.
func (m *Machine) Spec() Spec {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := m.rec.Spec
	s.Disks = slices.Clone(s.Disks)
	return s
}

// Forget removes the record of a machine that has exited, after its owner has handled the exit.
// List and Find then no longer return it. Its logs are kept.
func (m *Machine) Forget() error {
	if m.Exit() == "" {
		return status.Errorf(status.Conflict, "VM %s is running (pid %d)", m.spec.Name, m.proc.pid)
	}
	return Forget(m.spec.Dir, m.spec.Name)
}

// Forget is like Machine.Forget, for a machine that exited while no process monitored it, so that
// Find returns status.NotFound.
func Forget(dir, name string) error {
	f := filesOf(dir, name)
	var left error
	var sockets []string
	if rec, err := loadRecord(dir, name); err == nil {
		left = errors.Join(rec.endTPM(f), rec.Spec.Cage.remove())
		for _, d := range rec.Spec.vhostDisks() {
			sockets = append(sockets, rec.Spec.vhostSocket(d))
		}
	}
	for _, file := range append(sockets, f.record, f.pid, f.monitor, f.qmp, f.console, f.agent, f.memory, f.screen) {
		if err := os.Remove(file); err != nil && !errors.Is(err, os.ErrNotExist) {
			return status.Errorf(status.IO, "remove the files of VM %s: %w", name, err)
		}
	}
	return left
}

// Done returns a channel that is closed when QEMU has exited. Exit returns the reason.
func (m *Machine) Done() <-chan struct{} { return m.done }

// Exit returns how QEMU exited, or "" while it is running.
func (m *Machine) Exit() string {
	select {
	case <-m.proc.done:
	default:
		return ""
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.shutdown != "" {
		return m.shutdown
	}
	return "QEMU ended: " + m.proc.reason()
}

// Release stops monitoring the machine and leaves it running. All other methods fail afterwards.
func (m *Machine) Release() {
	m.mu.Lock()
	m.released = true
	m.mu.Unlock()
	m.release()
	m.wg.Wait()
}

// Status returns the machine's state as last reported by QEMU.
func (m *Machine) Status() Status {
	exit := m.Exit()
	m.mu.Lock()
	defer m.mu.Unlock()
	s := Status{
		Name: m.spec.Name, State: m.state, Detail: m.trouble, Accel: m.accel.String(), PID: m.proc.pid,
		Console: m.files.console, Log: m.files.consoleLog, QMP: m.files.qmp, IOErrors: m.ioErrors, Shared: m.spec.Layout.VhostQueues > 0,
	}
	if s.Recovery, s.RecoveredAt = m.recovery, m.recoveredAt; exit != "" {
		s.State, s.Detail, s.PID, s.Crashed = "stopped", exit, 0, exit == panicked
	} else {
		m.judge(&s)
	}
	return s
}
