// This file implements both sides of a VM's live migration.

package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chunk/gateway"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/access"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/cpuspec"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/agent"
	"github.com/cairnstore/cairn/vmhook/keeper"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// readMax limits one read through the current holder of an incoming volume.
const readMax = 1 << 20

const (
	receiveWait = 2 * time.Minute // for the target to start
	explainWait = 2 * time.Second // for its last messages; the guest may be paused meanwhile
)

// migrator coordinates the launcher, the gateway and the other host during a live migration.
type migrator struct{ h *Host }

var _ keeper.Migrator = migrator{}

func (m migrator) known(ctx context.Context) error { return keptVMs(m).known(ctx) }

// Send implements keeper.Migrator.
func (m migrator) Send(ctx context.Context, vm *pb.VM, host string) error {
	if err := m.known(ctx); err != nil {
		return err
	}
	in, err := m.prepare(ctx, vm.Name, host)
	if err != nil {
		return err
	}
	err = m.h.vms.Send(ctx, vm.Name, in, vm.Queue.BandwidthBytes)
	if _, gone := m.h.vms.Show(ctx, vm.Name); err != nil && errors.Is(gone, status.NotFound) {
		return keeper.ErrDied
	}
	if errors.Is(err, status.Timeout) { // this host has given up, which is also why the target exits
		return err
	}
	return m.explained(ctx, vm.Name, host, err)
}

// prepare has the other host start a migration target.
func (m migrator) prepare(ctx context.Context, vm, host string) (in agent.Incoming, err error) {
	ctx, cancel := context.WithTimeout(ctx, receiveWait)
	defer cancel()
	ask, err := m.h.vms.Offer(ctx, vm)
	if err != nil {
		return in, err
	}
	_, done, err := m.h.asOwner(ctx, vm) // the log of an earlier tenant must not travel along
	if err != nil {
		return in, err
	}
	done()
	ask.From = m.h.cfg.Name
	for _, name := range ask.Vm.Disks {
		v, err := m.h.gw.Volume(name)
		if err != nil {
			return in, err
		}
		ask.Sizes = append(ask.Sizes, v.Size())
	}
	rep, err := metaclient.OnHost(ctx, m.h.meta, host, pb.HostControlClient.ReceiveVM, ask)
	if err != nil {
		return in, err
	}
	m.h.migrations.begin(vm, ask.Vm.Disks, rep.Session, host)
	return agent.Incoming{Addr: rep.Addr, Token: rep.Token}, nil
}

// explained adds the last messages of the target's QEMU to an error of the memory stream. The source
// sees only a broken connection when the target rejects what it receives.
func (m migrator) explained(ctx context.Context, vm, host string, err error) error {
	if err == nil || ctx.Err() != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, explainWait)
	defer cancel()
	if rep, why := metaclient.OnHost(ctx, m.h.meta, host, pb.HostControlClient.ExplainArrival, &pb.VMRef{Vm: vm}); rep != nil && errors.Is(why, status.NotFound) {
		return fmt.Errorf("%w; %v", err, why) // the kind must remain that of this host's failure
	}
	return err
}

// StopSending implements keeper.Migrator.
func (m migrator) StopSending(ctx context.Context, vm *pb.VM) error {
	if err := m.known(ctx); err != nil {
		return err
	}
	return m.h.vms.StopSending(ctx, vm.Name)
}

// Switch implements keeper.Migrator.
func (m migrator) Switch(ctx context.Context, bind *pb.BindVM) error {
	mv, ok := m.h.migrations.get(bind.Vm)
	if !ok {
		return status.Errorf(status.Internal, "cannot switch VM %s over: it was not sent", bind.Vm)
	}
	return m.h.gw.HandOver(ctx, mv.disks, gateway.Target{Host: bind.Host, Session: mv.session, Bind: bind})
}

// Finish implements keeper.Migrator.
func (m migrator) Finish(ctx context.Context, vm *pb.VM) error {
	if err := m.known(ctx); err != nil {
		return err
	}
	err := m.h.vms.Finish(ctx, vm.Name)
	if err == nil {
		return nil
	}
	if _, gone := m.h.vms.Show(ctx, vm.Name); errors.Is(gone, status.NotFound) {
		return gone
	}
	return m.explained(ctx, vm.Name, vm.Host, err)
}

// arriveEvery is the retry interval for a target host that does not respond.
const arriveEvery = 200 * time.Millisecond

// Arrive implements keeper.Migrator. It retries while the target host is restarting.
func (m migrator) Arrive(ctx context.Context, vm *pb.VM, host string) error {
	for {
		err := metaclient.TellHost(ctx, m.h.meta, host, pb.HostControlClient.ArriveVM, &pb.VMRef{Vm: vm.Name})
		if k := status.Of(err); k != status.Unavailable && k != status.Shutdown || ctx.Err() != nil {
			return err
		}
		linux.Sleep(ctx, arriveEvery)
	}
}

// Tell implements keeper.Migrator.
func (m migrator) Tell(ctx context.Context, vm *pb.VM, host string) error {
	ask := &pb.LandVMRequest{Vm: vm, SoFar: &pb.VMMigration{}, Past: m.h.vms.PastOf(ctx, vm.Name)}
	if g, still, err := m.h.vms.Migration(ctx, vm.Name); err == nil {
		mv, _ := m.h.migrations.get(vm.Name)
		ask.SoFar = soFar(g, mv.begun, still, time.Now())
	}
	m.h.migrations.end(vm.Name)
	return metaclient.TellHost(ctx, m.h.meta, host, pb.HostControlClient.LandVM, ask)
}

// soFar returns this process's measurements of a migration. They are empty if an earlier process
// started the migration or paused the guest.
func soFar(g machine.Migration, begun, still, now time.Time) *pb.VMMigration {
	if begun.IsZero() || still.IsZero() {
		return &pb.VMMigration{}
	}
	return &pb.VMMigration{SentBytes: g.Sent, TotalBytes: g.Total, TotalUs: us(now.Sub(begun)), StillUs: us(now.Sub(still))}
}

// Land implements keeper.Migrator.
func (m migrator) Land(ctx context.Context, vm *pb.VM) (string, error) {
	if err := m.known(ctx); err != nil {
		return "", err
	}
	if err := m.h.vms.Land(ctx, vm.Name); err != nil {
		if errors.Is(err, status.NotFound) { // remove what is left, so that it is not mistaken for the VM
			if aerr := m.h.vms.Abandon(ctx, vm.Name); aerr != nil && !errors.Is(aerr, status.NotFound) {
				return "", aerr
			}
		}
		return "", err
	}
	how := m.h.migrations.landed(vm.Name)
	go m.h.growLanded(vm.Name)
	return how, nil
}

// growLanded notifies a guest of disks that grew during its migration.
func (h *Host) growLanded(name string) {
	ctx, cancel := context.WithTimeout(context.Background(), closeWait)
	defer cancel()
	def, err := h.vms.Definition(ctx, name)
	if err != nil {
		return // the VM has exited
	}
	for _, d := range def.Disks {
		if v, err := h.gw.Volume(d); err == nil {
			h.resized(d, v.Size())
		}
	}
}

// Abandon implements keeper.Migrator.
func (m migrator) Abandon(ctx context.Context, vm *pb.VM, host string) error {
	m.h.migrations.end(vm.Name)
	return metaclient.TellHost(ctx, m.h.meta, host, pb.HostControlClient.AbandonVM, &pb.VMRef{Vm: vm.Name})
}

// GoBack implements keeper.Migrator.
func (m migrator) GoBack(ctx context.Context, vm *pb.VM) error {
	if err := m.known(ctx); err != nil {
		return err
	}
	if err := m.h.vms.GoBack(ctx, vm.Name); err != nil {
		return err
	}
	go m.h.growLanded(vm.Name)
	return nil
}

// listenMemory opens a port for a VM's memory stream on each of this host's storage addresses.
func (h *Host) listenMemory() (ls []net.Listener, addr string, err error) {
	var addrs []string
	for _, a := range link.SplitAddrs(h.cfg.Data) {
		ip, _, err := net.SplitHostPort(a)
		var l net.Listener
		if err == nil {
			l, err = link.Listen(link.Config{Addr: net.JoinHostPort(ip, "0"), DSCP: h.cfg.Network.DSCP})
		}
		if err != nil {
			for _, l := range ls {
				err = errors.Join(err, l.Close())
			}
			return nil, "", err
		}
		_, port, _ := net.SplitHostPort(l.Addr().String())
		ls, addrs = append(ls, h.keys.Listener(l, onlyHosts)), append(addrs, net.JoinHostPort(ip, port))
	}
	return ls, strings.Join(addrs, ","), nil
}

// targetStallMax is how long the target of a migration may read nothing, as when its kernel reclaims memory.
const targetStallMax = 10 * time.Second

// dialMemory connects to a port that listenMemory opened on another host.
func (h *Host) dialMemory(ctx context.Context, addr string) (net.Conn, error) {
	c, err := link.Dialer{DSCP: h.cfg.Network.DSCP, UserTimeout: targetStallMax}.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return h.keys.Dial(ctx, c, keyring.AnyHost)
}

// onlyHosts refuses an authenticated peer that is not a host.
func onlyHosts(p keyring.Peer) error {
	if !p.Anybody && !p.Is("host") {
		return status.Errorf(status.Permission, "%q is not a host of this cluster", p.Name)
	}
	return nil
}

// Expect implements agent.Volumes.
func (d vmVolumes) Expect(name, from string, size uint64) string {
	d.h.leftovers.claim(name)
	d.h.gw.Expect(name, size, d.h.readThrough(name, from, false))
	return d.h.uri(name)
}

// readThrough returns a function that reads an incoming volume from the host that holds it.
func (h *Host) readThrough(name, from string, armed bool) gateway.ReadThrough {
	return func(ctx context.Context, off uint64, p []byte) error {
		for len(p) > 0 {
			n := min(len(p), readMax)
			rep, err := metaclient.OnHost(ctx, h.meta, from, pb.HostControlClient.ReadVolume, &pb.ReadVolumeRequest{Volume: name, Host: h.cfg.Name, Offset: off, Length: uint32(n), Armed: armed})
			if err == nil && len(rep.Data) != n {
				err = status.Errorf(status.Corrupt, "host %s replied to a read of %d bytes with %d bytes", from, n, len(rep.Data))
			}
			if err != nil {
				return err
			}
			copy(p, rep.Data)
			p, off = p[n:], off+uint64(n)
		}
		return nil
	}
}

// TakeBack implements agent.Volumes.
func (d vmVolumes) TakeBack(ctx context.Context, name string) error {
	d.h.leftovers.claim(name)
	v, err := d.h.gw.Attach(ctx, name, true)
	if err == nil {
		_, err = d.h.gw.Serve(ctx, v, nil)
	}
	if err != nil {
		d.h.leftovers.add(name)
	}
	return err
}

// ReceiveVM implements pb.HostControlServer.
func (c *control) ReceiveVM(ctx context.Context, r *pb.ReceiveVMRequest) (*pb.ReceiveVMReply, error) {
	in, err := c.receive(ctx, r)
	if err != nil {
		return &pb.ReceiveVMReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	return &pb.ReceiveVMReply{Addr: in.Addr, Token: in.Token, Session: c.h.gw.Session()}, nil
}

func (c *control) receive(ctx context.Context, r *pb.ReceiveVMRequest) (in agent.Incoming, err error) {
	if err := c.ready(ctx); err != nil {
		return in, err
	}
	vm, err := c.vm(ctx, r.Vm.GetName())
	if err != nil {
		return in, err
	}
	if vm.Host != r.From || vm.GetQueue().GetStep() != state.StepMigrating || vm.Queue.NextHost != c.h.cfg.Name {
		return in, status.Errorf(status.Conflict, "VM %s is not migrating from host %s to host %s", vm.Name, r.From, c.h.cfg.Name)
	}
	if pinned := vm.GetHardware().GetCpuVendor(); vm.Queue.AcrossVendors && pinned != "" && pinned != cpuspec.Vendor(c.h.vms.Platform(ctx).HostCpu) {
		return in, status.Errorf(status.Unsupported, "VM %s has the default CPU of %s: give it a model that both hosts can run with `cairn vm set --cpu`", vm.Name, pinned)
	}
	r.Vm.Queue = vm.Queue
	layout, err := c.h.vms.Accept(ctx, r, c.h.cfg.Name)
	if err == nil {
		err = c.h.prepareVMDir(vm)
	}
	if err != nil {
		return in, err
	}
	return c.h.vms.Receive(ctx, r.Vm, r.From, r.Sizes, layout)
}

// ExplainArrival implements pb.HostControlServer.
func (c *control) ExplainArrival(ctx context.Context, r *pb.VMRef) (*pb.HostReply, error) {
	if err := c.ready(ctx); err != nil {
		return reply(err), nil
	}
	return reply(c.h.vms.Explain(ctx, r.Vm)), nil
}

// CancelMigration implements pb.HostControlServer.
func (c *control) CancelMigration(ctx context.Context, r *pb.CancelMigrationRequest) (*pb.HostReply, error) {
	return reply(c.h.keeper.Cancel(r.Vm, access.Who(keyring.Caller(ctx), r.Who))), nil
}

// ArriveVM implements pb.HostControlServer.
func (c *control) ArriveVM(ctx context.Context, r *pb.VMRef) (*pb.HostReply, error) {
	if err := c.ready(ctx); err != nil {
		return reply(err), nil
	}
	return reply(c.h.vms.Arrive(ctx, r.Vm)), nil
}

// LandVM implements pb.HostControlServer.
func (c *control) LandVM(ctx context.Context, r *pb.LandVMRequest) (*pb.HostReply, error) {
	if err := c.ready(ctx); err != nil {
		return reply(err), nil
	}
	c.h.migrations.landing(r.Vm.GetName(), r.SoFar)
	if err := c.h.vms.HasPast(ctx, r.Vm.GetName(), r.Past); err != nil {
		c.h.log.Warn("cannot carry over the log and counters of a migrated VM; they restart here", "vm", r.Vm.GetName(), "err", err)
	}
	return reply(c.h.keeper.Land(ctx, r.Vm)), nil
}

// AbandonVM implements pb.HostControlServer.
func (c *control) AbandonVM(ctx context.Context, r *pb.VMRef) (*pb.HostReply, error) {
	if err := c.ready(ctx); err != nil {
		return reply(err), nil
	}
	return reply(c.h.vms.Abandon(ctx, r.Vm)), nil
}

// LookNow implements pb.HostControlServer.
func (c *control) LookNow(context.Context, *pb.VMRef) (*pb.HostReply, error) {
	c.h.gw.RenewNow()
	return reply(nil), nil
}

// ReadVolume implements pb.HostControlServer. It is allowed only for the host that the volume's VM
// is migrating to, or that has the volume armed.
func (c *control) ReadVolume(ctx context.Context, r *pb.ReadVolumeRequest) (*pb.ReadVolumeReply, error) {
	rep, err := &pb.ReadVolumeReply{}, error(nil)
	if r.Armed {
		err = c.checkHandover(ctx, r.Volume, r.Host)
	} else {
		err = c.checkMigratingTo(ctx, r.Volume, r.Host)
	}
	if err == nil && r.Length > readMax {
		err = status.Errorf(status.TooBig, "a read of %d bytes exceeds the limit of %d", r.Length, readMax)
	}
	if err == nil {
		rep.Data = make([]byte, r.Length)
		err = c.h.gw.ReadAt(ctx, r.Volume, r.Offset, rep.Data)
	}
	if err != nil {
		rep = &pb.ReadVolumeReply{Status: uint32(status.Of(err)), Detail: err.Error()}
	}
	return rep, nil
}

// checkMigratingTo returns an error unless the volume's VM is migrating from this host to the given
// one.
func (c *control) checkMigratingTo(ctx context.Context, volume, host string) error {
	rep, err := c.h.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vms{Vms: true}})
	if err != nil {
		return err
	}
	for _, vm := range rep.Vms {
		if vm.GetQueue().GetStep() != state.StepMigrating || vm.Host != c.h.cfg.Name || vm.Queue.NextHost != host {
			continue
		}
		if slices.Contains(append([]string{vm.Volume}, vm.Disks...), volume) {
			return nil
		}
	}
	return status.Errorf(status.Permission, "no VM with volume %s is migrating from host %s to host %s", volume, c.h.cfg.Name, host)
}

// HandOverVolume implements pb.HostControlServer.
func (c *control) HandOverVolume(ctx context.Context, r *pb.HandOverVolumeRequest) (*pb.HostReply, error) {
	if err := cmp.Or(c.checkHandover(ctx, r.Volume, r.Host), c.unused(ctx, r.Volume)); err != nil {
		return reply(err), nil
	}
	to := gateway.Target{Host: r.Host, Session: r.Session}
	if r.Borrowed {
		return reply(c.h.gw.GiveUp(ctx, r.Volume, to)), nil
	}
	if r.Armed {
		return reply(c.h.giveArmed(ctx, r.Volume, to)), nil
	}
	if !r.Force {
		if err := c.h.idle(ctx, r.Volume, "use --force to take it anyway"); err != nil {
			return reply(err), nil
		}
	}
	return reply(c.h.gw.HandOver(ctx, []string{r.Volume}, to)), nil
}
