package lifecycle

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/netplane/keyring"
)

// An interposer is a proxy between one command and the daemons. It counts the command's RPCs and
// interrupts the command at one of them. Commands run by root reach local daemons through
// unencrypted unix sockets, so the interposer replaces these sockets and parses the HTTP/2 frames.
// The binary under test needs no hook, and can be the latest release.
type interposer struct {
	plan    Interrupt
	link    *serviceLink
	command chan *os.Process // has the process once it has started
	calls   atomic.Int64
	fired   atomic.Bool
	victim  atomic.Pointer[daemon] // of a crash
	work    sync.WaitGroup
}

// interrupted runs a command, and reports whether it got as far as the planned call. A daemon
// that was killed is started again. s may be nil, and an empty plan never interrupts.
func (c *site) interrupted(ctx context.Context, plan Interrupt, s *service, args []string) (r result, fired bool, err error) {
	p := &interposer{plan: plan, command: make(chan *os.Process, 1)}
	p.link, err = s.open()
	defer p.link.close()
	relays, cancel := context.WithCancel(ctx)
	var undo []func() error
	for _, d := range c.daemons() {
		restore, e := p.intercept(relays, c, d)
		if err = errors.Join(err, e); restore != nil {
			undo = append(undo, restore)
		}
	}
	restore := sync.OnceValue(func() (err error) {
		for _, u := range undo {
			err = errors.Join(err, u())
		}
		return err
	})
	if err == nil {
		r, err = p.watch(ctx, c, args, restore)
	}
	cancel()
	err = errors.Join(err, restore())
	p.work.Wait()
	return r, p.fired.Load(), errors.Join(err, p.revive(c))
}

// watch runs the command. A daemon that crashes meanwhile comes back, as under systemd.
func (p *interposer) watch(ctx context.Context, c *site, args []string, restore func() error) (r result, err error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		r, err = c.cairn(ctx, p.start, args...)
	}()
	var failed error
	lost := false // the answer to the next request
	for tick := time.Tick(100 * time.Millisecond); ; {
		select {
		case <-done:
			return r, errors.Join(err, failed)
		case line := <-p.link.calls:
			if !strings.Contains(line, " resumed>") && p.countLocal() {
				lost = true
			}
		case line := <-p.link.requests:
			failed, lost = errors.Join(failed, p.link.answer(line, p.countLocal() || lost)), false
		case <-tick:
			if p.victim.Load() != nil {
				failed = errors.Join(failed, restore(), p.revive(c))
			}
		}
	}
}

func (p *interposer) start(cmd *exec.Cmd) error {
	p.link.adapt(cmd, p.plan.Call > 0)
	err := cmd.Start()
	p.command <- cmd.Process
	return err
}

// countLocal counts a call that is not made to a daemon, and reports whether a reply is to be lost.
func (p *interposer) countLocal() bool {
	if p.calls.Add(1) != int64(p.plan.Call) {
		return false
	}
	p.fire(p.link.victim, p.link.victim.proc.Process())
	return p.plan.How == lostReply
}

func (p *interposer) revive(c *site) error {
	d := p.victim.Swap(nil)
	if d == nil {
		return nil
	}
	stop(syscall.SIGKILL, d)
	return c.start(d)
}

// intercept takes the place of a daemon's socket until restore is called.
func (p *interposer) intercept(ctx context.Context, c *site, d *daemon) (restore func() error, err error) {
	port := 7111
	if d.kind == "meta" {
		port = 7100
	}
	found, err := filepath.Glob(filepath.Join(keyring.RunDir(), "*-"+c.address(d.machine, port)+".sock"))
	if err != nil || len(found) != 1 || !d.proc.Started() || p.plan.Call == 0 {
		return nil, err
	}
	path, real, process := found[0], found[0]+".real", d.proc.Process()
	if err := os.Rename(path, real); err != nil {
		return nil, err
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		return nil, errors.Join(err, os.Rename(real, path))
	}
	l.SetUnlinkOnClose(false)
	p.work.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			p.work.Go(func() { p.relay(ctx, conn, real, d, process) })
		}
	})
	return func() error {
		if d.proc.Process() != process { // the command has restarted it, and it has a new socket
			return errors.Join(l.Close(), os.Remove(real))
		}
		return errors.Join(l.Close(), os.Rename(real, path))
	}, nil
}

// The parts of HTTP/2 (RFC 9113) that tell one call from the next.
const (
	prefaceBytes     = 24
	frameHeaderBytes = 9
	frameData        = 0
	frameHeaders     = 1
)

// relay forwards one connection. A call is counted when its first data has been forwarded.
func (p *interposer) relay(ctx context.Context, command net.Conn, path string, d *daemon, process *machines.Process) {
	defer command.Close()
	server, err := net.Dial("unix", path)
	if err != nil {
		return
	}
	defer server.Close()
	defer context.AfterFunc(ctx, func() { _ = server.SetDeadline(time.Now()) })() // fails only when closed
	var unanswered atomic.Uint32                                                  // the stream whose reply is lost
	p.work.Go(func() {
		defer command.Close()
		_ = eachFrame(server, func(kind byte, stream uint32, frame []byte) error { // ends with the connection
			if kind == frameHeaders && stream == unanswered.Load() {
				return io.EOF
			}
			_, err := command.Write(frame)
			return err
		})
	})
	if _, err := io.CopyN(server, command, prefaceBytes); err != nil {
		return
	}
	var last uint32
	_ = eachFrame(command, func(kind byte, stream uint32, frame []byte) error { // likewise
		planned := false
		if kind == frameData && stream > last {
			last, planned = stream, p.calls.Add(1) == int64(p.plan.Call)
		}
		if planned && p.plan.How == lostReply {
			unanswered.Store(stream)
		}
		_, err := server.Write(frame)
		if planned {
			p.fire(d, process)
		}
		return err
	})
}

func eachFrame(from io.Reader, take func(kind byte, stream uint32, frame []byte) error) error {
	r := bufio.NewReader(from)
	for {
		head, err := r.Peek(frameHeaderBytes)
		if err != nil {
			return err
		}
		frame := make([]byte, frameHeaderBytes+int(binary.BigEndian.Uint32(head)>>8))
		if _, err := io.ReadFull(r, frame); err != nil {
			return fmt.Errorf("half a frame: %w", err)
		}
		if err := take(frame[3], binary.BigEndian.Uint32(frame[5:])&^(1<<31), frame); err != nil {
			return err
		}
	}
}

// fire interrupts after the planned delay. Signals may come too late for their process.
func (p *interposer) fire(d *daemon, process *machines.Process) {
	p.fired.Store(true)
	p.work.Go(func() {
		time.Sleep(p.plan.After)
		switch p.plan.How {
		case ctrlC:
			_ = (<-p.command).Signal(syscall.SIGINT)
		case kill:
			_ = (<-p.command).Kill()
		case crash:
			_ = process.Signal(syscall.SIGKILL)
			p.victim.Store(d)
		}
	})
}
