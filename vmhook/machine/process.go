// This file starts or adopts the QEMU process and stores the record that identifies it.

package machine

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// recordVersion changes when an older record could be misread. Version 2 adds vhost-user-blk disks
// and layout version 4.
const recordVersion = 2

// record is the content of DIR/NAME/machine.json, which a later host process needs to adopt a
// running machine. It is first written before QEMU starts, with PID 0, because the host process may
// die between the start and the second write. Find then locates the process by its unique -pidfile
// argument.
type record struct {
	Version int    `json:"version"`
	Spec    Spec   `json:"spec"`
	Accel   Accel  `json:"accel"`
	PID     int    `json:"pid"`
	Start   uint64 `json:"start_ticks"` // process start time since boot; detects pid reuse
	BootID  string `json:"boot_id"`
	Paused  bool   `json:"paused"` // on request, not by an I/O error
	// Incoming marks a migration target that has not been resumed yet.
	Incoming bool `json:"incoming,omitempty"`
	Frozen   bool `json:"frozen,omitempty"` // the guest's file systems may be frozen
	// Restarting means that RestartDevices may have paused the guest.
	Restarting bool `json:"restarting,omitempty"`
	// Halted means that the guest was told to shut down together with its host.
	Halted bool `json:"halted,omitempty"`
	// Before is the usage accumulated on previous hosts.
	Before Usage `json:"before,omitzero"`

	TPMPID   int    `json:"tpm_pid,omitempty"` // the swtpm process
	TPMStart uint64 `json:"tpm_start_ticks,omitempty"`

	RelayPID   int    `json:"relay_pid,omitempty"` // the process between QEMU and swtpm, if any
	RelayStart uint64 `json:"relay_start_ticks,omitempty"`
}

func (r *record) save(f files) error {
	text, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return status.Errorf(status.Internal, "VM record: %w", err)
	}
	if err := linux.Replace(f.record, append(text, '\n')); err != nil {
		return status.Errorf(status.IO, "VM record: %w", err)
	}
	return nil
}

func loadRecord(dir, name string) (*record, error) {
	f := filesOf(dir, name)
	text, err := os.ReadFile(f.record)
	if errors.Is(err, os.ErrNotExist) {
		return nil, status.Errorf(status.NotFound, "VM %s was never started here (no %s)", name, f.record)
	}
	if err != nil {
		return nil, status.Errorf(status.IO, "VM record: %w", err)
	}
	var r record
	if err := json.Unmarshal(text, &r); err != nil {
		return nil, status.Errorf(status.Corrupt, "VM record %s: %w", f.record, err)
	}
	if r.Version < 1 || r.Version > recordVersion {
		return nil, status.Errorf(status.Unsupported, "VM record %s has version %d, but this version of cairn supports %d; stop the VM with the version that started it", f.record, r.Version, recordVersion)
	}
	if r.Spec.Name != name {
		return nil, status.Errorf(status.Corrupt, "VM record %s belongs to VM %q", f.record, r.Spec.Name)
	}
	r.Spec.Dir = dir
	if r.Spec.Layout.Version == 0 { // written before disks had slots
		for i := range r.Spec.Disks {
			r.Spec.Disks[i].Slot = i
		}
	}
	r.Spec.addImplicitDrives()
	return &r, nil
}

// livePID returns the pid of the recorded process, or 0 if it is gone.
func (r *record) livePID(f files) (int, error) {
	if r.PID != 0 {
		return r.alive(r.PID, r.Start)
	}
	if boot, err := linux.BootID(); err != nil || r.BootID != boot {
		return 0, err
	}
	return scanForPID(f)
}

// alive returns pid if it still belongs to the process with the given start time, and otherwise 0.
func (r *record) alive(pid int, started uint64) (int, error) {
	if boot, err := linux.BootID(); err != nil || r.BootID != boot || pid == 0 {
		return 0, err
	}
	if start, err := startTicks(pid); err != nil || start == 0 || start != started {
		return 0, err
	}
	return pid, nil
}

// startTicks returns when a process started, in clock ticks since boot, or 0 if it is gone or a
// zombie.
func startTicks(pid int) (uint64, error) {
	p, err := linux.ReadProcess(pid)
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ESRCH) || p.Ended {
		return 0, nil
	}
	if err != nil {
		return 0, status.Errorf(status.IO, "process %d: %w", pid, err)
	}
	return p.Started, nil
}

// scanForPID finds the process that was given this machine's pid file.
func scanForPID(f files) (int, error) {
	dirs, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		return 0, status.Errorf(status.Internal, "look for processes: %w", err)
	}
	want := []byte("\x00-pidfile\x00" + f.pid + "\x00")
	for _, file := range dirs {
		line, err := os.ReadFile(file)
		if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ESRCH) {
			continue // the process has exited
		}
		if err != nil {
			return 0, status.Errorf(status.IO, "look for processes: %w", err)
		}
		if bytes.Contains(line, want) {
			return strconv.Atoi(filepath.Base(filepath.Dir(file)))
		}
	}
	return 0, nil
}

// process is a QEMU process: either our child or one left by an earlier host process.
type process struct {
	pid  int
	done chan struct{} // closed when it has exited
	kill func() error

	mu  sync.Mutex
	why string // how it exited; set before done is closed
}

// spawn starts QEMU in its own session, so that whatever kills the host process does not kill the
// machine.
func spawn(rec *record, program string, args []string, f files) (*process, error) {
	s := &rec.Spec
	log, err := os.OpenFile(f.log, os.O_CREATE|os.O_WRONLY|os.O_TRUNC|os.O_APPEND, 0o600)
	if err != nil {
		return nil, status.Errorf(status.IO, "QEMU's log: %w", err)
	}
	cmd, err := command(s, program, args, f)
	if err != nil {
		return nil, errors.Join(err, log.Close())
	}
	tpm, err := startTPM(rec, f, log)
	if err != nil {
		return nil, errors.Join(err, log.Close())
	}
	cmd.Dir = f.dir
	cmd.Stdout, cmd.Stderr = log, log
	cmd.ExtraFiles, err = sockets(s, f)
	if tpm != nil {
		cmd.ExtraFiles = append(cmd.ExtraFiles, tpm)
	}
	for _, d := range s.vhostDisks() {
		socket, lerr := s.listenVhost(d)
		cmd.ExtraFiles, err = append(cmd.ExtraFiles, socket), errors.Join(err, lerr)
	}
	if err == nil {
		err = cmd.Start()
	}
	for _, file := range cmd.ExtraFiles {
		if file != nil {
			err = errors.Join(err, file.Close())
		}
	}
	if err == nil {
		if cerr := rec.confine(cmd.Process.Pid); cerr != nil {
			_, err = fmt.Fprintf(log, "running without memory and process limits: %v\n", cerr)
		}
	}
	err = errors.Join(err, log.Close())
	if err != nil && cmd.Process != nil {
		err = errors.Join(err, cmd.Process.Kill(), cmd.Wait())
	}
	if err != nil {
		return nil, status.Errorf(status.IO, "start QEMU: %w", err)
	}
	p := &process{pid: cmd.Process.Pid, done: make(chan struct{}), kill: cmd.Process.Kill}
	go func() {
		why := "exit status 0"
		if err := cmd.Wait(); err != nil {
			why = err.Error()
		}
		p.end(why)
	}()
	return p, nil
}

// adopt watches a process that is not our child, by pidfd.
func adopt(pid int) (*process, error) {
	fd, err := unix.PidfdOpen(pid, unix.PIDFD_NONBLOCK)
	if err != nil {
		return nil, status.Errorf(status.NotFound, "watch process %d: %w", pid, err)
	}
	file := os.NewFile(uintptr(fd), "pidfd")
	conn, err := file.SyscallConn()
	if err != nil {
		return nil, errors.Join(status.Errorf(status.Internal, "watch process %d: %w", pid, err), file.Close())
	}
	p := &process{pid: pid, done: make(chan struct{})}
	p.kill = func() error { return signalPidfd(conn) }
	go func() {
		// The runtime's poller wakes this goroutine when the process exits.
		err := conn.Read(func(fd uintptr) bool { return ended(int(fd)) })
		why := "ended"
		if err := errors.Join(err, file.Close()); err != nil {
			why = err.Error()
		}
		p.end(why)
	}()
	return p, nil
}

func signalPidfd(conn syscall.RawConn) error {
	var serr error
	if err := conn.Control(func(fd uintptr) {
		serr = unix.PidfdSendSignal(int(fd), unix.SIGKILL, nil, 0)
	}); err != nil {
		return os.ErrProcessDone // the file is closed once the process has exited
	}
	if errors.Is(serr, unix.ESRCH) {
		return os.ErrProcessDone
	}
	return serr
}

func ended(pidfd int) bool {
	fds := []unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}
	n, err := unix.Poll(fds, 0)
	return err == nil && n > 0
}

func (p *process) end(why string) {
	p.mu.Lock()
	p.why = why
	p.mu.Unlock()
	close(p.done)
}

func (p *process) reason() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.why
}

// lastLines returns the end of a log for an error message.
func lastLines(file string, n int) string {
	text, err := os.ReadFile(file)
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	if len(lines) > n {
		lines = lines[len(lines)-n:]
	}
	return strings.Join(lines, "; ")
}
