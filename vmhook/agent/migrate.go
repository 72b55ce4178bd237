// This file implements the source and target sides of a live migration.

package agent

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// The sequence of a live migration, and which host decides each step, is described in
// vmhook/keeper/migrate.go. Memory flows from QEMU to QEMU through both host processes, over the
// storage network. If either process exits, the stream breaks and the source QEMU keeps its guest.
//
//	source: Send, Finish, GoBack       target: Receive, Arrive, Land, Abandon

const (
	tokenBytes  = 32
	tokenWait   = 10 * time.Second // for the first bytes of a connection
	acceptWait  = time.Minute      // for the sender to connect
	maxArrivals = 64               // connections that have not yet presented the token
	abandonWait = 15 * time.Second
	exitWait    = time.Second // for a target that has failed to exit
	exitLines   = 5           // of its log, in errors
)

// Incoming tells the source where to send a machine's memory.
type Incoming struct {
	Addr  string
	Token []byte // sent first, so that only the source's data is loaded into the machine
}

// Definition returns the definition with which a running machine was started, for creating the
// migration target.
func (a *Agent) Definition(ctx context.Context, name string) (*pb.VM, error) {
	e, err := a.find(ctx, name)
	if err != nil {
		return nil, err
	}
	s := e.m.Spec()
	v := &pb.VM{Name: s.Name, Cpus: uint32(s.CPUs), MemoryBytes: s.MemoryBytes, Nics: e.m.Places(), Kernel: s.Kernel, Initrd: s.Initrd, Append: s.Append, PublicBoot: s.PublicBoot,
		Boot: s.Boot, Firmware: s.Firmware, Display: s.Display, Roles: map[string]string{}}
	for _, d := range s.Disks {
		v.Disks = append(v.Disks, d.Name)
		if d.Kind != machine.Plain {
			v.Roles[d.Name] = string(d.Kind)
		}
		if d.VhostUser {
			state.SetTransport(v, d.Name, state.TransportVhostUser)
		}
	}
	if e.m.Paused() {
		v.Desired = "paused"
	}
	describeGuest(v, s)
	return v, nil
}

// Receive starts a migration target: a machine that waits for its memory from another host. Any
// leftover of an earlier attempt is stopped first. The layout is the result of Accept.
func (a *Agent) Receive(ctx context.Context, v *pb.VM, from string, sizes []uint64, layout []byte) (in Incoming, err error) {
	a.awaitLeftover(ctx, v.Name)
	if err := a.Abandon(ctx, v.Name); err != nil && !errors.Is(err, status.NotFound) {
		return in, err
	}
	e, err := a.reserve(v)
	if err != nil {
		return in, err
	}
	a.Forget(e.name)
	m, err := a.receive(ctx, v, e, from, sizes, layout)
	if err != nil {
		a.drop(e, nil)
		a.wg.Done()
		return in, err
	}
	a.watch(e, m)
	in, err = a.listenForMemory(ctx, e)
	if err != nil {
		err = errors.Join(err, a.Abandon(ctx, v.Name))
	}
	return in, err
}

func (a *Agent) receive(ctx context.Context, v *pb.VM, e *vm, from string, sizes []uint64, layout []byte) (*machine.Machine, error) {
	volumes := e.volumes.all()
	if len(sizes) != len(volumes) {
		return nil, status.Errorf(status.Invalid, "VM %s has %d disks, but the request has sizes for %d", e.name, len(volumes), len(sizes))
	}
	spec := a.spec(v)
	spec.Incoming = true
	if len(layout) > 0 {
		if err := json.Unmarshal(layout, &spec.Layout); err != nil {
			return nil, status.Errorf(status.Invalid, "device layout of VM %s: %w", e.name, err)
		}
	}
	for i, name := range volumes {
		uri := a.cfg.Volumes.Expect(name, from, sizes[i])
		spec.Disks = append(spec.Disks, diskOf(v, name, uri))
	}
	err := a.isolate(e, &spec)
	var m *machine.Machine
	if err == nil {
		m, err = a.startWith(ctx, e, v.Nics, spec)
	}
	if err != nil {
		return nil, errors.Join(err, a.shut(e), a.detach(volumes))
	}
	return m, nil
}

// listenForMemory opens the ports on which the machine's memory is received.
func (a *Agent) listenForMemory(ctx context.Context, e *vm) (in Incoming, err error) {
	socket, err := e.m.Receive(ctx)
	if err != nil {
		return in, err
	}
	in.Token = make([]byte, tokenBytes)
	_, _ = rand.Read(in.Token) // never fails
	in.Token[0] = 1            // must differ from the first byte of a TLS handshake, which the listener detects
	ls, addr, err := a.cfg.Listen()
	if err != nil {
		return in, err
	}
	in.Addr = addr
	a.background(func() {
		if err := a.receiveMemory(e, ls, in.Token, socket); err != nil && a.ctx.Err() == nil {
			a.cfg.Log.Warn("did not receive the memory of a migrating VM", "vm", e.name, "err", err)
		}
	})
	return in, nil
}

// background runs f, counted in a.wg, unless the agent is closed.
func (a *Agent) background(f func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed {
		return
	}
	a.wg.Go(f)
}

// receiveMemory waits for the sender and forwards its stream to QEMU.
func (a *Agent) receiveMemory(e *vm, ls []net.Listener, token []byte, socket string) error {
	ctx, cancel := context.WithTimeout(a.ctx, acceptWait)
	defer cancel()
	good := make(chan net.Conn)
	var wg sync.WaitGroup
	for _, l := range ls {
		wg.Go(func() { a.admit(ctx, l, token, good) })
	}
	var conn net.Conn
	select {
	case conn = <-good:
	case <-ctx.Done():
	case <-e.m.Done():
	}
	cancel()
	var errs []error
	for _, l := range ls {
		errs = append(errs, l.Close())
	}
	wg.Wait()
	if conn == nil {
		return errors.Join(append(errs, status.Errorf(status.Timeout, "the source host did not connect"))...)
	}
	qemu, err := net.Dial("unix", socket)
	if err != nil {
		return errors.Join(append(errs, err, conn.Close())...)
	}
	return errors.Join(append(errs, a.proxy(e, conn, qemu))...)
}

// admit sends the first connection that presents the token to good. Other connections, such as a
// silent port scanner's, do not delay it.
func (a *Agent) admit(ctx context.Context, l net.Listener, token []byte, good chan<- net.Conn) {
	slots := make(chan struct{}, maxArrivals)
	var wg sync.WaitGroup
	defer wg.Wait()
	busy := func(err error, again time.Duration) {
		a.cfg.Log.Warn("cannot accept a migration's connection; retrying", "err", err, "in", again)
	}
	_ = linux.Accept(l, ctx.Done(), busy, func(c net.Conn) { // it fails when receiveMemory closes l
		select {
		case slots <- struct{}{}:
			wg.Go(func() {
				a.checkToken(ctx, c, token, good)
				<-slots
			})
		default:
			a.cfg.Log.Warn("too many connections to a migration port", "from", c.RemoteAddr(), "err", c.Close())
		}
	})
}

// checkToken reads and checks the token of one connection, with a timeout.
func (a *Agent) checkToken(ctx context.Context, c net.Conn, token []byte, good chan<- net.Conn) {
	ctx, cancel := context.WithTimeout(ctx, tokenWait)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { _ = c.Close() }) // the read reports the error
	got := make([]byte, len(token))
	_, err := io.ReadFull(c, got)
	if stop() && err == nil && subtle.ConstantTimeCompare(got, token) == 1 {
		select {
		case good <- c:
			return
		case <-ctx.Done():
		}
	}
	a.cfg.Log.Warn("rejected a connection to a migration port: wrong token, or too late", "from", c.RemoteAddr(), "err", errors.Join(err, unlessClosed(c.Close())))
}

// proxy copies in both directions until either end closes, the machine exits or the agent is
// closed. A broken stream is not an error here, because QEMU reports the outcome.
func (a *Agent) proxy(e *vm, x, y net.Conn) error {
	done := make(chan struct{}, 2)
	for _, d := range [][2]net.Conn{{x, y}, {y, x}} {
		go func() {
			_, _ = io.Copy(d[0], d[1])
			done <- struct{}{}
		}()
	}
	left := 2
	select {
	case <-done:
		left--
	case <-e.m.Done():
	case <-a.ctx.Done():
	}
	err := errors.Join(x.Close(), y.Close())
	for range left {
		<-done
	}
	return err
}

// Send sends a running machine's memory, and returns when the guest is paused and only the final
// state remains to be sent. After an error the caller must call GoBack.
func (a *Agent) Send(ctx context.Context, name string, to Incoming, bytesPerSecond uint64) error {
	e, err := a.find(ctx, name)
	if err != nil {
		return err
	}
	l, err := e.m.Outlet()
	if err != nil {
		return err
	}
	far, err := a.cfg.Dial(ctx, to.Addr)
	if err == nil {
		_, err = far.Write(to.Token)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("cannot send VM %s to %s: %w", name, to.Addr, err), l.Close())
	}
	a.background(func() {
		near, err := l.Accept()
		err = errors.Join(unlessClosed(err), unlessClosed(l.Close())) // also removes the socket
		if near == nil {
			err = errors.Join(err, far.Close())
		} else {
			err = errors.Join(err, a.proxy(e, near, far))
		}
		if err != nil && a.ctx.Err() == nil {
			a.cfg.Log.Warn("migration stream failed", "vm", name, "err", err)
		}
	})
	err = e.sendChecked(ctx, l.Addr().String(), bytesPerSecond)
	if err != nil { // QEMU may never have connected
		err = errors.Join(err, unlessClosed(l.Close()))
	}
	return err
}

// unlessClosed ignores the error of a listener that was closed on purpose.
func unlessClosed(err error) error {
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

// Finish sends the final state, after the volumes have been handed over. On success the guest does not
// run here again unless GoBack is called.
func (a *Agent) Finish(ctx context.Context, name string) error {
	e, err := a.find(ctx, name)
	if err != nil {
		return err
	}
	e.handOverTPM()
	err = e.m.Finish(ctx)
	e.sent.Store(err == nil)
	return err
}

// awaitLeftover waits for the end of a VM's previous machine, if that is being stopped or has been
// migrated away. A migration is complete for its user before the source machine has exited.
func (a *Agent) awaitLeftover(ctx context.Context, name string) {
	if old, err := a.find(ctx, name); err == nil && (old.stopReason.Load() != nil || old.sent.Load()) {
		select {
		case <-old.gone:
		case <-time.After(abandonWait):
		case <-ctx.Done():
		}
	}
}

// Explain returns status.NotFound, with QEMU's last messages, if a migration target has exited or
// is about to.
func (a *Agent) Explain(ctx context.Context, name string) error {
	e, err := a.find(ctx, name)
	if err == nil {
		select {
		case <-e.m.Done():
		case <-time.After(exitWait):
			return nil
		}
	} else if !errors.Is(err, status.NotFound) {
		return nil
	}
	said := cmp.Or(strings.Join(machine.LastMessages(a.cfg.Dir, name, exitLines), "; "), "it left no message")
	return status.Errorf(status.NotFound, "QEMU on the target has exited: %s", said)
}

// GoBack resumes a machine on this host after its migration was aborted, and takes its volumes back
// from whichever host has them. The migration target must have been stopped, or be certain never to
// run.
func (a *Agent) GoBack(ctx context.Context, name string) error {
	e, err := a.find(ctx, name)
	if err != nil {
		return err
	}
	e.attaching.Lock()
	defer e.attaching.Unlock()
	if e.detached {
		return status.Errorf(status.NotFound, "VM %s has exited", name)
	}
	for _, v := range e.volumes.all() {
		if err := a.cfg.Volumes.TakeBack(ctx, v); err != nil {
			return fmt.Errorf("take volume %s back: %w", v, err)
		}
	}
	e.sent.Store(false)
	if e.handedOver.Swap(false) {
		a.saveMovedTPM(ctx, e)
	}
	return e.m.GoBack(ctx)
}

// Arrive waits until a machine's memory and volumes have arrived on this host. The guest does not
// run yet.
func (a *Agent) Arrive(ctx context.Context, name string) error {
	err := a.arrive(ctx, name)
	if err != nil && ctx.Err() == nil && a.ctx.Err() == nil {
		return cmp.Or(a.Explain(ctx, name), err)
	}
	return err
}

func (a *Agent) arrive(ctx context.Context, name string) error {
	e, err := a.find(ctx, name)
	if err != nil {
		return err
	}
	attached := make(chan error, 1)
	go func() { attached <- a.reattach(ctx, e) }()
	return errors.Join(e.m.Arrived(ctx), <-attached)
}

// Land resumes a machine that has arrived. The metadata must already have committed that step. It
// returns status.NotFound if there is no such machine or its memory is incomplete, and therefore
// lost.
func (a *Agent) Land(ctx context.Context, name string) error {
	e, err := a.find(ctx, name)
	if err != nil {
		return err
	}
	if err := a.reattach(ctx, e); err != nil {
		return err
	}
	e.attaching.Lock()
	defer e.attaching.Unlock()
	if e.detached {
		return status.Errorf(status.NotFound, "VM %s has exited", name)
	}
	if err := a.join(e, e.m.Cards()); err != nil {
		a.cfg.Log.Error("a migrated VM runs without its network", "vm", name, "err", err)
	}
	if e.m.RelaysTPM() && e.m.Arriving() {
		if err := e.m.Arrived(ctx); err != nil { // its TPM would replace the VM's keys
			return err
		}
		a.saveMovedTPM(ctx, e)
	}
	if err := e.m.Land(ctx); err != nil {
		return err
	}
	if err := e.m.Began(a.epoch); err != nil {
		a.cfg.Log.Warn("cannot record the epochs of a migrated VM's volumes", "vm", name, "err", err)
	}
	a.announce(ctx, e)
	return nil
}

// Abandon stops a migration target that is waiting for its memory, or has it but was not resumed.
// It returns status.NotFound if there is no machine, and status.Conflict if the machine of that
// name is not a migration target.
func (a *Agent) Abandon(ctx context.Context, name string) error {
	e, err := a.find(ctx, name)
	if err != nil {
		return err
	}
	if !e.m.Arriving() {
		return status.Errorf(status.Conflict, "VM %s is not a migration target on this host", name)
	}
	if err := e.m.Stop(ctx, true); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, abandonWait)
	defer cancel()
	select {
	case <-e.gone:
		return e.err
	case <-ctx.Done():
		return status.Errorf(status.Timeout, "VM %s has been stopped, but its volumes are not detached yet", name)
	}
}

// Migration returns the progress of a machine's outgoing migration and the time at which its guest
// was paused for it.
func (a *Agent) Migration(ctx context.Context, name string) (machine.Migration, time.Time, error) {
	e, err := a.find(ctx, name)
	if err != nil {
		return machine.Migration{}, time.Time{}, err
	}
	g, err := e.m.Migration(ctx)
	return g, e.m.Stopped(), err
}
