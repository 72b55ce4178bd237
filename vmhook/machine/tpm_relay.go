// This file holds back a TPM's response until the change that it acknowledges is saved. A guest could otherwise
// encrypt its disk with a key that the TPM loses when the host fails.
//
// swtpm cannot wait for that, and QEMU cannot reconnect to it. So a relay runs between them, as a process
// that outlives the host process as they do:
//
//	QEMU ── control ── relay ── control ── swtpm
//	     ── commands ──  │   ── commands ──
//	                  tpm.sock, on which the machine's owner answers each byte once it has saved the state
//
// QEMU passes the socket for commands over the control socket. The relay interprets neither protocol, and
// runs as the machine's user.

package machine

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// relayName is the argv[0] that makes the binary run a relay. Its argument is a user ID, or 0.
const relayName = "cairn-tpm"

// The descriptors that a relay inherits.
const (
	relayQEMUFD = 3 + iota
	relayTPMFD
	relayOwnerFD // listens
)

const relayBuffer = 64 << 10 // a TPM's command or response is smaller, so it is forwarded in one piece

func (f files) tpmSocket() string { return filepath.Join(f.dir, "tpm.sock") }

func socketPair() (a, b *os.File, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, err
	}
	return os.NewFile(uintptr(fds[0]), "TPM socket"), os.NewFile(uintptr(fds[1]), "TPM socket"), nil
}

// startRelay starts a relay in front of a TPM's control socket, which it closes. It returns the one for QEMU.
func startRelay(rec *record, f files, tpm, log *os.File) (qemu *os.File, err error) {
	defer func() {
		if err = errors.Join(err, tpm.Close()); err != nil && qemu != nil {
			qemu, err = nil, errors.Join(err, qemu.Close())
		}
	}()
	l, err := listen(f.tpmSocket())
	if err != nil {
		return nil, err
	}
	owner, err := l.File()
	if err = errors.Join(err, l.Close()); err != nil {
		return nil, err
	}
	qemu, own, err := socketPair()
	if err != nil {
		return nil, errors.Join(err, owner.Close())
	}
	uid := 0
	if c := rec.Spec.Cage; c != nil {
		uid = c.UID
	}
	cmd := exec.Command("/proc/self/exe")
	cmd.Args, cmd.Env, cmd.Dir = []string{relayName, strconv.Itoa(uid)}, []string{"GOMAXPROCS=1"}, f.tpm
	cmd.ExtraFiles, cmd.Stderr, cmd.SysProcAttr = []*os.File{own, tpm, owner}, log, &syscall.SysProcAttr{Setsid: true}
	if err = cmd.Start(); err == nil {
		rec.RelayPID = cmd.Process.Pid
		rec.RelayStart, err = startTicks(rec.RelayPID)
		err = cmp.Or(err, rec.save(f))
		go func() { _ = cmd.Wait() }() // its log shows why it exited
	}
	return qemu, errors.Join(err, own.Close(), owner.Close())
}

// RelaysTPM reports whether the machine's TPM needs ServeTPM.
func (m *Machine) RelaysTPM() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.rec.RelayPID != 0
}

// ServeTPM calls save whenever the guest waits for a change of TPMState to be saved. It returns when that fails, or the
// machine or ctx ends. The guest then waits for the next call.
func (m *Machine) ServeTPM(ctx context.Context, save func() error) error {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", m.files.tpmSocket())
	if err != nil {
		return err
	}
	hangUp := func() { _ = conn.Close() } // the relay asks again
	defer hangUp()
	defer context.AfterFunc(ctx, hangUp)()
	for b := []byte{0}; err == nil; {
		if _, err = conn.Read(b); err == nil {
			err = save()
		}
		if err == nil {
			_, err = conn.Write(b)
		}
	}
	return err
}

func init() {
	if len(os.Args) != 2 || os.Args[0] != relayName {
		return
	}
	_ = os.WriteFile("/proc/self/comm", []byte(relayName), 0) // only for ps
	if err := runRelay(os.Args[1]); !errors.Is(err, io.EOF) && !errors.Is(err, unix.ECONNRESET) && !errors.Is(err, unix.EPIPE) {
		fmt.Fprintln(os.Stderr, "the relay of the TPM has failed:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

// relay is the state of a relay's process.
type relay struct {
	ended chan error // has room for each goroutine's

	// These belong to the goroutine that forwards responses.
	owners net.Listener
	owner  net.Conn // or nil
	saved  []byte
}

// runRelay returns when QEMU or swtpm closes its control socket.
func runRelay(user string) error {
	uid, err := strconv.Atoi(user)
	if uid != 0 {
		err = cmp.Or(syscall.Setgroups(nil), syscall.Setgid(uid), syscall.Setuid(uid))
	}
	if err != nil {
		return err
	}
	r := &relay{ended: make(chan error, 4)}
	// The first state comes from the volume. QEMU probes the TPM while it starts, before the owner serves the relay.
	if r.saved, err = readTPMFile(tpmFile); err != nil {
		return err
	}
	if r.owners, err = net.FileListener(os.NewFile(relayOwnerFD, "tpm.sock")); err != nil {
		return err
	}
	go func() { r.ended <- r.forwardControl() }()
	go func() { r.ended <- forward(os.NewFile(relayQEMUFD, "QEMU"), os.NewFile(relayTPMFD, "swtpm"), nil) }()
	return <-r.ended
}

// forwardControl forwards what QEMU sends on the control socket, and puts the relay into the socket that it passes.
func (r *relay) forwardControl() error {
	b, passed := make([]byte, relayBuffer), make([]byte, unix.CmsgSpace(4))
	for room := passed; ; {
		n, got, _, _, err := unix.Recvmsg(relayQEMUFD, b, room, 0)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil || n == 0 {
			return cmp.Or(err, io.EOF)
		}
		var tpm *os.File
		if got > 0 {
			if tpm, err = r.interpose(room[:got]); err != nil {
				return err
			}
			room = nil // there is only one
		}
		if err := sendControl(b[:n], tpm); err != nil {
			return err
		}
	}
}

// sendControl sends bytes to swtpm. If file is not nil, it passes it with them, and closes it.
func sendControl(b []byte, file *os.File) error {
	var rights []byte
	if file != nil {
		rights = unix.UnixRights(int(file.Fd()))
	}
	for len(b) > 0 {
		n, err := unix.SendmsgN(relayTPMFD, b, rights, nil, unix.MSG_NOSIGNAL)
		if err == nil {
			b, rights = b[n:], nil
		} else if !errors.Is(err, unix.EINTR) {
			return err
		}
	}
	if file != nil {
		return file.Close()
	}
	return nil
}

// interpose starts to forward the socket for commands, and returns the one that swtpm gets in its place.
func (r *relay) interpose(passed []byte) (*os.File, error) {
	msgs, err := unix.ParseSocketControlMessage(passed)
	var fds []int
	if err == nil && len(msgs) == 1 {
		fds, err = unix.ParseUnixRights(&msgs[0])
	}
	if len(fds) != 1 {
		return nil, cmp.Or(err, errors.New("QEMU has not passed one socket"))
	}
	tpm, theirs, err := socketPair()
	if err != nil {
		return nil, err
	}
	qemu := os.NewFile(uintptr(fds[0]), "QEMU")
	for _, run := range []func() error{func() error { return forward(tpm, qemu, nil) }, func() error { return forward(qemu, tpm, r.awaitSaved) }} {
		go func() {
			if err := run(); !errors.Is(err, io.EOF) { // at a shutdown, the control socket is used last
				r.ended <- err
			}
		}()
	}
	return theirs, nil
}

// forward copies until an error. It calls before, if not nil, between each read and its write.
func forward(to, from *os.File, before func() error) error {
	for b := make([]byte, relayBuffer); ; {
		n, err := from.Read(b)
		if err == nil && before != nil {
			err = before()
		}
		if err == nil {
			_, err = to.Write(b[:n])
		}
		if err != nil {
			return err
		}
	}
}

// awaitSaved returns once the TPM's state is saved. swtpm writes its file before it responds.
func (r *relay) awaitSaved() error {
	state, err := readTPMFile(tpmFile)
	for b := []byte{0}; err == nil && !bytes.Equal(state, r.saved); {
		if r.owner == nil {
			r.owner, err = r.owners.Accept()
			continue
		}
		_, failed := r.owner.Write(b)
		if failed == nil {
			_, failed = r.owner.Read(b)
		}
		if failed == nil {
			r.saved = state
		} else {
			r.owner, err = nil, r.owner.Close()
		}
	}
	return err
}
