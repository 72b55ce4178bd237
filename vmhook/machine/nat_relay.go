// This file runs the helper process behind a NAT interface.

package machine

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A Relay provides NAT for a guest through the host's own addresses. It is a second QEMU, without a
// machine, that runs in the host's network namespace and only translates packets (slirp). The
// guest's QEMU has no network access and reaches the relay through a socket pair, of which it keeps
// both ends. A relay can therefore exit with the host process, and the next host process starts a
// new one: the guest's connections break, but its NIC remains.
type Relay struct {
	cfg    RelayConfig
	thread *linux.Thread // the relay process dies with this thread, however the host process exits
	cancel context.CancelFunc
	done   chan struct{}

	mu     sync.Mutex
	stderr bytes.Buffer // guarded by mu: the last process's stderr, ≤ relaySaysMax
}

// RelayConfig configures a Relay.
type RelayConfig struct {
	Program string // QEMU binary
	Card    *pb.NIC
	Socket  *os.File // the relay's end, which the relay closes
	Cage    *Cage    // the same as its guest's; nil: none
}

const (
	relaySaysMax = 4 << 10
	relayAgain   = time.Second // delay before an exited process is restarted
	relayWait    = 20 * time.Second
)

// StartRelay starts forwarding a NIC's traffic.
func StartRelay(cfg RelayConfig) (*Relay, error) {
	thread, err := linux.NewThread(func() error { return nil })
	if err != nil {
		return nil, errors.Join(err, cfg.Socket.Close())
	}
	ctx, cancel := context.WithCancel(context.Background())
	r := &Relay{cfg: cfg, thread: thread, cancel: cancel, done: make(chan struct{})}
	go r.run(ctx)
	return r, nil
}

// Close stops the relay.
func (r *Relay) Close() error {
	r.cancel()
	<-r.done
	r.thread.Close()
	return r.cfg.Socket.Close()
}

// run keeps a relay process running until ctx ends.
func (r *Relay) run(ctx context.Context) {
	defer close(r.done)
	for ctx.Err() == nil {
		if err := r.once(ctx); err != nil && ctx.Err() == nil {
			r.note([]byte(err.Error()))
		}
		_ = linux.Sleep(ctx, relayAgain) // the loop checks ctx
	}
}

func (r *Relay) note(text []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.stderr.Len() < relaySaysMax {
		r.stderr.Write(text)
	}
}

func (r *Relay) output() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.TrimSpace(r.stderr.String())
}

// once runs one relay process until it exits.
func (r *Relay) once(ctx context.Context) error {
	cmd, err := r.command()
	if err != nil {
		return err
	}
	out, err := cmd.StderrPipe()
	if err == nil {
		err = r.thread.Do(cmd.Start)
	}
	if err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, func() { _ = cmd.Process.Kill() }) // it may have exited already
	defer stop()
	r.mu.Lock()
	r.stderr.Reset()
	r.mu.Unlock()
	for part := make([]byte, 1<<10); err == nil; {
		var n int
		n, err = out.Read(part)
		r.note(part[:n])
	}
	if err = cmd.Wait(); errors.Is(err, io.EOF) {
		err = nil
	}
	return err
}

func (r *Relay) command() (*exec.Cmd, error) {
	user := "user,id=out"
	for _, f := range r.cfg.Card.Forwards {
		host, guest, _ := strings.Cut(f, ":")
		user += fmt.Sprintf(",hostfwd=tcp:127.0.0.1:%s-:%s", host, guest)
	}
	args := []string{"-M", "none", "-nodefaults", "-no-user-config", "-display", "none", "-sandbox", sandboxArg,
		"-netdev", user, "-netdev", "socket,id=guest,fd=3",
		"-netdev", "hubport,id=a,hubid=0,netdev=out", "-netdev", "hubport,id=b,hubid=0,netdev=guest"}
	var cmd *exec.Cmd
	if r.cfg.Cage == nil {
		cmd = exec.Command(r.cfg.Program, args...)
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	} else {
		c, program, err := caged(r.cfg.Program)
		if err != nil {
			return nil, err
		}
		c.UID, c.Files, c.Network = r.cfg.Cage.UID, 1, true
		if _, err := os.Stat("/etc/resolv.conf"); err == nil {
			c.Read = append(c.Read, "/etc/resolv.conf") // for the guest's DNS queries
		}
		if cmd, err = c.Command(program, args...); err != nil {
			return nil, err
		}
	}
	cmd.ExtraFiles = []*os.File{r.cfg.Socket}
	return cmd, nil
}

// Ready waits until the relay works, by sending it an ARP request from the guest's end of the
// socket. Nothing else may be reading that end yet.
func (r *Relay) Ready(ctx context.Context, guest *os.File) error {
	mac, err := net.ParseMAC(r.cfg.Card.Mac)
	if err != nil {
		return status.Errorf(status.Invalid, "NIC %s: %w", r.cfg.Card.Name, err)
	}
	ask := bytes.Join([][]byte{{255, 255, 255, 255, 255, 255}, mac, {8, 6, 0, 1, 8, 0, 6, 4, 0, 1}, mac, {10, 0, 2, 15}, make([]byte, 6), {10, 0, 2, 2}}, nil)
	ctx, cancel := context.WithTimeout(ctx, relayWait)
	defer cancel()
	if _, err := unix.Write(int(guest.Fd()), ask); err != nil { // the request stays queued until the process reads it
		return status.Errorf(status.IO, "NIC %s: %w", r.cfg.Card.Name, err)
	}
	for {
		fds := []unix.PollFd{{Fd: int32(guest.Fd()), Events: unix.POLLIN}}
		if n, err := unix.Poll(fds, int(readyPoll/time.Millisecond)); n > 0 && err == nil {
			_, err = unix.Read(int(guest.Fd()), make([]byte, 2048))
			return err
		}
		if said := r.output(); strings.Contains(said, "Could not set up host forwarding") {
			return status.Errorf(status.Held, "NIC %s: a port to be forwarded is already in use on this host: %s", r.cfg.Card.Name, said)
		}
		if ctx.Err() != nil {
			return status.Errorf(status.Timeout, "NIC %s: the QEMU that provides NAT does not respond: %s", r.cfg.Card.Name, r.output())
		}
	}
}

const readyPoll = 20 * time.Millisecond

// Socket creates the socket pair that carries frames between a guest and its relay.
func Socket() (guest, relay *os.File, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, status.Errorf(status.IO, "NIC: %w", err)
	}
	return os.NewFile(uintptr(fds[0]), "guest"), os.NewFile(uintptr(fds[1]), "relay"), nil
}

// Again duplicates a file descriptor.
func Again(f *os.File) (*os.File, error) {
	fd, err := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, status.Errorf(status.IO, "%s: %w", f.Name(), err)
	}
	return os.NewFile(uintptr(fd), f.Name()), nil
}
