package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/chunk/gateway"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/cmd/cairn/internal/build"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/access"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/platform"
)

// control implements the HostControl gRPC service, which the command line and other hosts call. Its
// methods are spread over the *_control.go files.
type control struct {
	pb.UnimplementedHostControlServer
	h *Host
}

func reply(err error) *pb.HostReply {
	if err == nil {
		return &pb.HostReply{}
	}
	return &pb.HostReply{Status: uint32(status.Of(err)), Detail: err.Error(), Reason: reason.Attached(err)}
}

// AttachVolume implements pb.HostControlServer. It returns once the volume is being served, or with
// an error that says what it is waiting for.
func (c *control) AttachVolume(ctx context.Context, r *pb.AttachVolumeRequest) (*pb.AttachVolumeReply, error) {
	if r.ForgetClients { // they may be another tenant's
		if access.RoleOf(keyring.Caller(ctx))&(access.Operator|access.Admin) == 0 {
			return &pb.AttachVolumeReply{Status: uint32(status.Permission), Detail: "only cluster operators can use --forget-clients: restart the client instead"}, nil
		}
		c.h.bindings.Forget(r.Volume)
	}
	if ids.IsSnapshot(r.Volume) {
		return c.showSnapshot(ctx, r.Volume), nil
	}
	if r.Armed {
		return c.h.arm(ctx, r.Volume), nil
	}
	if r.Client != "" {
		return c.h.attachExternal(ctx, r), nil
	}
	var v *gateway.Volume
	var err error
	if r.Takeover && !r.Force {
		err = c.h.holderIdle(ctx, r.Volume)
	} else if !r.Takeover {
		_, err = c.h.gw.FetchArmed(ctx, r.Volume)
	}
	if err == nil {
		v, err = c.h.attach(ctx, r.Volume, r.Takeover)
	}
	if err != nil {
		return &pb.AttachVolumeReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	if !c.h.gw.HasClients(v.Name()) { // one that is connected must still learn of a loss
		c.h.gw.NewClient(v.Name())
	}
	return &pb.AttachVolumeReply{Uri: c.h.uri(v.Name()), Epoch: uint32(v.Info().Epoch)}, nil
}

// attach attaches a volume until it is explicitly detached, and waits until it is being served.
func (h *Host) attach(ctx context.Context, name string, takeover bool) (*gateway.Volume, error) {
	h.leftovers.claim(name)
	h.fetchBorrowed(ctx, name)
	return h.serveOrUndo(ctx, name, func() (*gateway.Volume, error) { return h.gw.Attach(ctx, name, takeover) })
}

// serveOrUndo runs an attach and waits until the volume serves. After a failure, a volume that
// was not attached here before is detached again.
func (h *Host) serveOrUndo(ctx context.Context, name string, attach func() (*gateway.Volume, error)) (*gateway.Volume, error) {
	before := h.gw.Keeps(name)
	v, err := attach()
	if err == nil {
		v, err = h.gw.Serve(ctx, v, nil)
	}
	if err != nil && !before {
		err = h.gw.UndoAttach(ctx, name, err)
	}
	return v, err
}

// fetchBorrowed requests the handover of a volume that another host has attached only temporarily,
// for a command. An attach would succeed without this, but only after that host's lease has
// expired.
func (h *Host) fetchBorrowed(ctx context.Context, name string) {
	v, err := h.meta.Volume(ctx, name)
	if err != nil || !v.Borrowed || v.Owner != "" || v.HolderHost == h.cfg.Name {
		return // the attach reports the error, if there is one
	}
	err = metaclient.TellHost(ctx, h.meta, v.HolderHost, pb.HostControlClient.HandOverVolume, &pb.HandOverVolumeRequest{Volume: name, Host: h.cfg.Name, Session: h.gw.Session(), Force: true, Borrowed: true})
	if err != nil {
		h.log.Info("handover of a temporarily attached volume failed; waiting for its lease to expire", "volume", name, "from", v.HolderHost, "err", err)
	}
}

// lendWait is the timeout for releasing a volume after a command has finished with it.
const lendWait = 20 * time.Second

// BorrowVolume implements pb.HostControlServer.
func (c *control) BorrowVolume(st grpc.BidiStreamingServer[pb.BorrowRequest, pb.BorrowReply]) error {
	say := func(err error) error {
		return st.Send(&pb.BorrowReply{Status: uint32(status.Of(err)), Detail: err.Error()})
	}
	r, err := st.Recv()
	if err != nil {
		return err
	}
	l, err := c.h.gw.BorrowFor(st.Context(), r.Volume, r.By, access.CallingTask(st.Context()))
	if err != nil {
		return say(err)
	}
	giveBack := func() error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(st.Context()), lendWait)
		defer cancel()
		return c.h.gw.Return(ctx, l)
	}
	if !ids.IsSnapshot(r.Volume) {
		_, err = c.h.gw.Serve(st.Context(), l.Volume, l)
	}
	if err != nil {
		return say(errors.Join(err, giveBack()))
	}
	ticket, void, err := c.h.external.issue(st.Context(), r, l)
	if err != nil {
		return say(errors.Join(err, giveBack()))
	}
	if err = st.Send(&pb.BorrowReply{Uri: c.h.uri(r.Volume), Ticket: ticket, SocketId: linux.FileID(c.h.cfg.NBD)}); err == nil {
		_, err = st.Recv() // blocks until the command has finished or disconnected
	}
	void()
	back := giveBack()
	switch {
	case !errors.Is(err, io.EOF):
		if back != nil {
			c.h.log.Warn("cannot release a volume after its command disconnected", "volume", r.Volume, "err", back)
		}
		return err
	case back != nil:
		return say(back)
	}
	return st.Send(&pb.BorrowReply{})
}

// DetachVolume implements pb.HostControlServer.
func (c *control) DetachVolume(ctx context.Context, r *pb.DetachVolumeRequest) (*pb.HostReply, error) {
	if err := c.h.mayDetach(ctx, r.Volume); err != nil {
		return reply(err), nil
	}
	if !ids.IsSnapshot(r.Volume) {
		if err := c.unused(ctx, r.Volume); err != nil {
			return reply(err), nil
		}
	}
	if !r.Force {
		if err := c.h.idle(ctx, r.Volume, fmt.Sprintf("force the detach with `cairn volume detach %s --force`", r.Volume)); err != nil {
			return reply(err), nil
		}
	}
	if ids.IsSnapshot(r.Volume) {
		return reply(c.h.gw.Hide(r.Volume)), nil
	}
	if done, err := c.h.disarm(ctx, r.Volume, r.Force); done {
		return reply(err), nil
	}
	if !r.Force {
		if passed, err := c.h.passToArmedHost(ctx, r.Volume); passed {
			return reply(err), nil
		}
	}
	if v, err := c.h.gw.Volume(r.Volume); err == nil && r.Epoch > 0 && uint32(v.Epoch()) > r.Epoch {
		return reply(status.Errorf(status.Fenced, "volume %s has been attached again since epoch %d: reload the volume and retry", r.Volume, r.Epoch)), nil
	}
	return reply(c.h.gw.Detach(ctx, r.Volume, r.Force)), nil
}

// unused returns an error if the volume is a disk of a VM that runs on this host.
func (c *control) unused(ctx context.Context, volume string) error {
	rep, err := c.h.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vms{Vms: true}})
	if err != nil {
		return err
	}
	for _, vm := range rep.Vms {
		if vm.Host != c.h.cfg.Name || !hasDisk(vm, volume) {
			continue
		}
		if _, err := c.h.vms.Show(ctx, vm.Name); err == nil {
			return status.Errorf(status.Held, "volume %s is a disk of VM %s, which is running on host %s: `cairn vm stop %s` releases it", volume, vm.Name, vm.Host, vm.Name)
		}
	}
	return nil
}

// RefreshVolume implements pb.HostControlServer.
func (c *control) RefreshVolume(ctx context.Context, r *pb.VolumeRef) (*pb.HostReply, error) {
	if err := c.h.gw.Refresh(ctx, r.Volume); err != nil {
		return reply(err), nil
	}
	v, err := c.h.gw.Volume(r.Volume)
	if err != nil {
		return reply(err), nil
	}
	return reply(c.h.vms.Refresh(ctx, r.Volume, v.Size())), nil
}

// ShrinkVolume implements pb.HostControlServer. It refuses the disk of a running VM, which would
// not notice the new size.
func (c *control) ShrinkVolume(ctx context.Context, r *pb.ShrinkVolumeRequest) (*pb.HostReply, error) {
	if err := c.unused(ctx, r.Volume); err != nil {
		return reply(err), nil
	}
	if !r.Force {
		busy := c.h.noClients(ctx, r.Volume, "use --force to shrink it anyway")
		if err := c.h.gw.ContentsFit(ctx, r.Volume, r.SizeBytes); err != nil { // it goes first, because --force overrides both
			return reply(err), nil
		}
		if busy != nil {
			return reply(busy), nil
		}
	}
	byAdmin := access.RoleOf(keyring.Caller(ctx))&access.Admin != 0
	return reply(c.h.gw.Shrink(ctx, r.Volume, gateway.ShrinkRequest{Bytes: r.SizeBytes, DiscardTail: r.DiscardTail, KeepSeconds: r.KeepSeconds, ByAdmin: byAdmin})), nil
}

// vm reads a VM's definition from the metadata.
func (c *control) vm(ctx context.Context, name string) (*pb.VM, error) {
	rep, err := c.h.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vm{Vm: name}})
	if err != nil {
		return nil, err
	}
	if len(rep.Vms) != 1 {
		return nil, status.Errorf(status.NotFound, "there is no VM %s: create it with `cairn vm create %s`", name, ids.ShellWord(name))
	}
	return rep.Vms[0], nil
}

// ready waits until the VMs that survived the previous daemon process have been adopted.
func (c *control) ready(ctx context.Context) error {
	select {
	case <-c.h.adopted:
		return nil
	case <-ctx.Done():
		return status.Errorf(status.Unavailable, "host %s is still adopting the VMs that survived its restart: retry shortly", c.h.cfg.Name)
	}
}

// StartVM implements pb.HostControlServer.
func (c *control) StartVM(ctx context.Context, r *pb.VMRef) (*pb.HostReply, error) {
	vm, err := c.vmToRun(ctx, r.Vm)
	if err != nil {
		return reply(err), nil
	}
	err = c.h.keeper.StartFor(ctx, vm.Name, func() error { return c.h.startNow(ctx, vm) })
	c.h.gw.RenewNow() // the reply ends the machine if its VM was stopped during the start
	rep := reply(err)
	rep.HostFault = platform.IsFault(err)
	return rep, nil
}

// StopVM implements pb.HostControlServer.
func (c *control) StopVM(ctx context.Context, r *pb.VMRef) (*pb.HostReply, error) {
	if err := c.ready(ctx); err != nil {
		return reply(err), nil
	}
	c.h.recordHardware(ctx, r.Vm)
	how := &pb.StopOrder{}
	if !r.Force {
		how.TimeoutMs = stopTimeout(r).Milliseconds()
	}
	forced, err := c.h.keeper.StopFor(ctx, r.Vm, how)
	rep := reply(err)
	rep.Forced = forced && !r.Force
	return rep, nil
}

// defaultStopTimeout is how long a guest may take to shut down if the caller gives no timeout.
const defaultStopTimeout = 60 * time.Second

func stopTimeout(r *pb.VMRef) time.Duration {
	return cmp.Or(time.Duration(r.TimeoutMs)*time.Millisecond, defaultStopTimeout)
}

// RebootVM implements pb.HostControlServer.
func (c *control) RebootVM(ctx context.Context, r *pb.VMRef) (*pb.HostReply, error) {
	if _, err := c.vmToRun(ctx, r.Vm); err != nil {
		return reply(err), nil
	}
	if r.Force {
		return reply(c.h.keeper.StartFor(ctx, r.Vm, func() error { return c.h.vms.Reset(ctx, r.Vm) })), nil
	}
	forced, end := false, time.Now().Add(stopTimeout(r))
	rep := reply(c.h.keeper.StartFor(ctx, r.Vm, func() error {
		err := c.h.vms.Reboot(ctx, r.Vm, stopTimeout(r))
		if !errors.Is(err, status.Timeout) || time.Now().Before(end) {
			return err
		}
		if err = c.h.vms.Reset(ctx, r.Vm); err == nil {
			forced = true
			c.h.noteEvent(ctx, fmt.Sprintf("VM %s: reset, because its guest has not shut down within %v", r.Vm, stopTimeout(r)))
		}
		return err
	}))
	rep.Forced = forced
	return rep, nil
}

// PauseVM implements pb.HostControlServer.
func (c *control) PauseVM(ctx context.Context, r *pb.VMRef) (*pb.HostReply, error) {
	if err := c.ready(ctx); err != nil {
		return reply(err), nil
	}
	return reply(c.h.keeper.StartFor(ctx, r.Vm, func() error { return c.h.vms.Pause(ctx, r.Vm) })), nil
}

// ResumeVM implements pb.HostControlServer.
func (c *control) ResumeVM(ctx context.Context, r *pb.VMRef) (*pb.HostReply, error) {
	if _, err := c.vmToRun(ctx, r.Vm); err != nil {
		return reply(err), nil
	}
	return reply(c.h.keeper.StartFor(ctx, r.Vm, func() error { return c.h.vms.Resume(ctx, r.Vm) })), nil
}

// ShowVM implements pb.HostControlServer.
func (c *control) ShowVM(ctx context.Context, r *pb.VMRef) (*pb.VMReply, error) {
	if err := c.ready(ctx); err != nil {
		return &pb.VMReply{Status: uint32(status.Of(err)), Detail: err.Error(), Name: r.Vm}, nil
	}
	s, err := c.h.vms.Show(ctx, r.Vm)
	if err != nil {
		return &pb.VMReply{Status: uint32(status.Of(err)), Detail: err.Error(), Name: r.Vm, LastLines: c.crashOutput(ctx, r.Vm)}, nil
	}
	rep := &pb.VMReply{Name: r.Vm, State: s.State, Accel: s.Accel, Pid: int64(s.PID), Console: s.Console, Log: s.Log, Qmp: s.QMP, Why: s.Detail, SharedMemory: s.Shared, Migration: c.h.migrations.last(r.Vm), Addresses: c.h.vms.Addresses(ctx, r.Vm)}
	rep.Transports = c.h.vms.Transports(ctx, r.Vm)
	c.h.addLocality(rep)
	if rep.Nics, err = c.h.vms.NICs(ctx, r.Vm); err != nil {
		c.h.log.Warn("cannot read the NICs of a VM", "vm", r.Vm, "err", err)
	}
	if _, away := c.h.migrations.get(r.Vm); away {
		if g, _, err := c.h.vms.Migration(ctx, r.Vm); err == nil {
			rep.Migration = &pb.VMMigration{State: g.State, SentBytes: g.Sent, TotalBytes: g.Total, RemainingBytes: g.Remaining,
				Pass: g.Pass, ThrottlePercent: g.Throttle, DowntimeLimitMs: uint32(g.Limit.Milliseconds()), BytesPerSecond: g.Rate}
		}
	}
	return rep, nil
}

// HostStatus implements pb.HostControlServer.
func (c *control) HostStatus(ctx context.Context, r *pb.HostStatusRequest) (*pb.HostStatusReply, error) {
	if r.GetMachinesOnly() {
		names, reports := c.h.machineReports()
		return &pb.HostStatusReply{Host: c.h.cfg.Name, Machines: names, KnowsMachines: reports != nil, ShuttingDown: c.h.shutdown.begun.Load()}, nil
	}
	rep := &pb.HostStatusReply{Host: c.h.cfg.Name, Stores: c.h.usage(), Session: c.h.gw.Session(), UnixNs: time.Now().UnixNano(), Program: build.Program(), VmsOpen: c.h.vms.Open(ctx), VmsRefused: c.h.vms.Refuses(), VmsUnlimited: c.h.vms.Unlimited(), Plain: c.h.keys.Plain(), Trust: c.h.keys.Number(), Nbd: c.h.cfg.NBD, Armed: c.h.gw.Armed(), VmsTrouble: c.h.vmsTrouble(linux.SinceBoot())}
	rep.Version, rep.ShuttingDown = build.Version(), c.h.shutdown.begun.Load()
	rep.Machines, rep.MachineReports = c.h.machineReports()
	rep.KnowsMachines = rep.MachineReports != nil
	rep.WithoutKvm, rep.GuestFailures = c.h.vms.WithoutKVM(false), c.h.vms.Failures()
	rep.DiskProblems, rep.AuditTroubles = c.h.diskProblems(), c.h.audit.Troubles()
	rep.Keys, rep.Retries = c.h.keyFiles.troubles(), c.h.failedWork()
	for _, t := range c.h.services.Troubles() {
		rep.Keys = append(rep.Keys, &pb.KeyTrouble{Name: t.Key, Why: t.Why, SinceUnixNs: t.Since.UnixNano()})
	}
	for _, v := range c.h.gw.Volumes() {
		rep.Attachments = append(rep.Attachments, c.attachment(v.Name(), r.GetWithIo()))
	}
	if r.GetWithIo() {
		rep.Loads = c.h.loadCounters(ctx)
	}
	rep.AttachedSnapshots = uint32(len(c.h.gw.Shown()))
	live := map[ids.VolumeID]uint64{}
	for _, s := range c.h.stores {
		rep.Bad = append(rep.Bad, badCounts(s)...)
		if r.GetWithIo() {
			rep.Devices = append(rep.Devices, s.deviceCounters()...)
		}
		for id, n := range s.Volumes() {
			live[id] += n
		}
	}
	for id, n := range live {
		rep.Volumes = append(rep.Volumes, &pb.VolumeUsage{VolumeId: uint64(id), LiveBytes: n})
	}
	return rep, nil
}

// badCounts returns the number of unreadable blocks of each volume in a store.
func badCounts(s *hostStore) (out []*pb.BadCount) {
	id := s.ID()
	for _, b := range s.BadBlocks() { // sorted by volume
		if n := len(out); n == 0 || out[n-1].VolumeId != uint64(b.Volume) {
			out = append(out, &pb.BadCount{Store: id[:], VolumeId: uint64(b.Volume)})
		}
		out[len(out)-1].Blocks++
	}
	return out
}

var attachmentPhases = map[volume.State]pb.AttachmentStatus_Phase{
	volume.Attaching: pb.AttachmentStatus_ATTACHING,
	volume.Serving:   pb.AttachmentStatus_SERVING,
	volume.Draining:  pb.AttachmentStatus_DRAINING,
	volume.Ended:     pb.AttachmentStatus_ENDED,
}

func (c *control) attachment(name string, withLatency bool) *pb.AttachmentStatus {
	v, err := c.h.gw.Volume(name)
	if err != nil {
		return &pb.AttachmentStatus{Volume: name, State: err.Error()}
	}
	in := v.Info()
	a := &pb.AttachmentStatus{VolumeId: uint64(v.ID()), Volume: name, Epoch: uint32(in.Epoch), Revision: uint64(in.Revision),
		State: in.State.String(), Phase: attachmentPhases[in.State], Problem: in.Why,
		Uri: c.h.uri(name), Reads: in.Stats.Reads, Writes: in.Stats.Writes, Flushes: in.Stats.Flushes,
		ReadBlocks: in.Stats.ReadBlocks, LocalBlocks: in.Stats.LocalBlocks,
		MaxWriteStallUs: uint64(in.Stats.MaxWriteStall.Microseconds()), InFlight: uint64(in.InFlight), LostChunks: uint64(in.Lost), FullWrites: uint64(in.Full), FullOn: in.FullOn}
	x := c.h.exportStats(name)
	reads, writes := &x.Ops[nbd.ClassRead], &x.Ops[nbd.ClassWrite]
	a.ReadOps, a.ReadBytes, a.ReadUs = reads.Done, reads.Bytes, reads.Latency.SumUs
	a.WriteOps, a.WriteBytes, a.WriteUs = writes.Done, writes.Bytes, writes.Latency.SumUs
	if withLatency {
		a.ReadLatency, a.WriteLatency = latencyBuckets(&reads.Latency), latencyBuckets(&writes.Latency)
	}
	if x.Errors > 0 {
		a.Errors, a.ErrorUnixNs, a.Error = x.Errors, time.Now().Add(-x.ErrorAgo).UnixNano(), x.Error.String()
	}
	if in.Why != "" {
		a.State = fmt.Sprintf("%s: %s", a.State, in.Why)
	}
	if sh := in.Share; sh.IOPS > 0 {
		a.Throttled = true
		a.State = fmt.Sprintf("%s, throttled to %d IOPS and %s/s to meet the reservations of other volumes", a.State, sh.IOPS, ids.FormatSize(sh.Bytes))
	}
	for _, r := range in.Replicas {
		a.Replicas = append(a.Replicas, &pb.ReplicaStatus{Store: r.Store[:], Host: r.Host, State: r.State, JoinedBytes: r.JoinedBytes,
			LeftChunks: uint64(r.LeftChunks), AllChunks: uint64(r.AllChunks), JoiningMs: uint64(r.Joining.Milliseconds())})
	}
	return a
}

// vmVolumes attaches the disks of this host's VMs.
type vmVolumes struct{ h *Host }

// Attach implements agent.Volumes.
func (d vmVolumes) Attach(ctx context.Context, name string) (string, error) {
	if _, err := d.h.attach(ctx, name, false); err != nil {
		d.h.leftovers.add(name)
		return "", err
	}
	return d.h.uri(name), nil
}

// Detach implements agent.Volumes.
func (d vmVolumes) Detach(ctx context.Context, name string) error {
	expected := d.h.gw.Expects(name) // then it may have been handed over, and the gateway would attach it later
	d.h.gw.Unexpect(name)
	d.h.bindings.ForgetGuests(name)                                                // QEMU cannot say so if it has not reconnected since a restart
	used := d.h.nbd.Using(ctx, func(export string) bool { return export == name }) // by other clients, since the VM has exited
	err := d.h.gw.Release(ctx, name, len(used) > 0)
	if status.Of(err) == status.NotFound && !expected {
		select {
		case <-d.h.adopted:
			return err
		default: // the gateway may be about to reattach it
		}
	}
	if err != nil {
		d.h.leftovers.add(name)
	}
	return err
}
