// This file creates, lists, removes and attaches snapshots.

package volumeops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/together"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	// GroupHold limits how long the writes of a snapshot group are held while waiting for its last
	// volume.
	GroupHold = 3 * time.Second
)

// WantSnapshot parses VOLUME@SNAPSHOT.
func WantSnapshot(s string) (volume, snapshot string, err error) {
	if volume, snapshot = ids.ParseName(s); volume == "" || snapshot == "" {
		return "", "", status.Errorf(status.Invalid, "%q is not a valid snapshot name: use VOLUME@SNAPSHOT", s)
	}
	return volume, snapshot, nil
}

// groupMember is one volume of a group snapshot in progress.
type groupMember struct {
	volume, host string
	conn         *grpc.ClientConn // opened in advance, so that held writes never wait for a connection
	cut          *pb.Cut
	last         bool // its writes are held after those of the others
	prepared     bool
	contested    bool   // another snapshot may be holding its writes
	frozen       string // the VM that uses the volume, if its file systems were frozen
	vm, thawed   string // the running VM that uses the volume, and why its file systems may not be frozen
}

// Taken is the JSON form of a newly created snapshot.
type Taken struct {
	_ struct{} `doc:"the result of a snapshot"`

	Snapshots []string `json:"snapshots" doc:"the snapshots, as VOLUME@NAME"`
	FlushedMs float64  `json:"flushedMs" doc:"time of the flush before the cut, while writes continued"`
	CutMs     float64  `json:"cutMs" doc:"time from the cut until the snapshot was named"`
	HeldMs    float64  `json:"heldMs" doc:"longest time for which writes were held"`
	Frozen    []string `json:"frozenVMs,omitempty" doc:"VMs whose file systems were frozen"`

	NotFrozen map[string]string `json:"notFrozenVMs,omitempty" doc:"the other running VMs, each with the reason"`
}

// CreateSnapshot describes a snapshot of one or more volumes.
type CreateSnapshot struct {
	request.Creates

	Volumes []string `json:"volumes" doc:"volumes to snapshot at the same instant"`
	Name    string   `json:"name,omitempty" flag:"name" doc:"name of the snapshot (default: the current time)"`
}

// Create takes a user's snapshot.
func (s SnapshotService) Create(ctx context.Context, r CreateSnapshot) (*Taken, error) {
	if s.IfNotExists() {
		return s.ensureTaken(ctx, r.Name, r.Volumes)
	}
	return s.CreateOwned(ctx, r.Name, r.Volumes, "")
}

// CreateOwned takes a crash-consistent snapshot of one or more volumes: it cuts each volume's layer
// and then names all cuts in one metadata command.
func (s SnapshotService) CreateOwned(ctx context.Context, name string, volumes []string, owner string, holds ...string) (*Taken, error) {
	return s.create(ctx, volumes, &pb.NameSnapshots{Name: cmp.Or(name, DefaultSnapshotName()), Owner: owner, Holds: holds})
}

// CreateDescribed is like Create, and records what the caller's own users call the snapshot.
func (s SnapshotService) CreateDescribed(ctx context.Context, name, description string, volumes []string) error {
	_, err := s.create(ctx, volumes, &pb.NameSnapshots{Name: name, Description: description})
	return err
}

func (s SnapshotService) create(ctx context.Context, volumes []string, op *pb.NameSnapshots) (*Taken, error) {
	return RetrySnapshot(ctx, func() (*Taken, error) {
		return s.Take(ctx, GroupSnapshot{Volumes: volumes, Op: proto.CloneOf(op),
			Commit: func(op *pb.NameSnapshots, _ []string) error {
				return s.Do(ctx, &pb.Command{Op: &pb.Command_NameSnapshots{NameSnapshots: op}})
			}})
	})
}

// RetrySnapshot repeats a snapshot that has collided with another one, or with a change of its
// subject. The pauses are random, so that two groups that have aborted each other do not meet again.
// If the collisions persist, a task waits.
func RetrySnapshot[T any](ctx context.Context, take func() (T, error)) (T, error) {
	for try := 1; ; try++ {
		taken, err := take()
		if !errors.Is(err, status.Conflict) {
			return taken, err
		}
		if try == admin.MaxConflictRetries || linux.Sleep(ctx, time.Duration(try)*RetryDelay/2+rand.N(RetryDelay)) != nil {
			return taken, admin.Postpone(err)
		}
	}
}

func DefaultSnapshotName() string { return time.Now().UTC().Format("s-20060102-150405") }

// GroupSnapshot describes a snapshot of one or more volumes.
type GroupSnapshot struct {
	Volumes []string
	Tpm     string            // the one that holds a TPM's state, if any
	Op      *pb.NameSnapshots // without the cuts
	// Commit names the cuts. frozen lists the VMs whose file systems were frozen for them.
	Commit func(op *pb.NameSnapshots, frozen []string) error
}

func (s SnapshotService) Take(ctx context.Context, g GroupSnapshot) (taken *Taken, err error) {
	if slices.Sort(g.Volumes); len(slices.Compact(slices.Clone(g.Volumes))) != len(g.Volumes) {
		return nil, status.Errorf(status.Invalid, "a volume is specified twice")
	}
	var group []*groupMember
	taken = &Taken{}
	for _, n := range g.Volumes {
		l, err := Volumes(s.Session).borrow(ctx, n, forReading)
		if err != nil {
			return nil, err
		}
		defer l.end()
		group = append(group, &groupMember{volume: n, host: l.host, last: n == g.Tpm})
		taken.Snapshots = append(taken.Snapshots, ids.SnapshotName(n, g.Op.Name))
	}
	began, cut, held, err := s.cutGroup(ctx, group, state.OwnerOf(&pb.Layer{Name: g.Op.Name, Owner: g.Op.Owner}))
	for _, m := range group {
		g.Op.Cuts = append(g.Op.Cuts, m.cut)
		if m.frozen != "" && !slices.Contains(taken.Frozen, m.frozen) {
			taken.Frozen = append(taken.Frozen, m.frozen)
		}
	}
	if err == nil {
		err = g.Commit(g.Op, taken.Frozen)
	}
	if state.IsFlattening(err) {
		err = admin.Postpone(err)
	}
	if err != nil {
		return nil, errors.Join(err, s.abandonCuts(ctx, group))
	}
	ms := func(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
	taken.FlushedMs, taken.CutMs, taken.HeldMs = ms(cut.Sub(began)), ms(time.Since(cut)), ms(held)
	s.reportFreezes(group, taken)
	return taken, nil
}

// reportFreezes tells the user, and records in taken, whether the guests' file systems were frozen.
func (s SnapshotService) reportFreezes(group []*groupMember, taken *Taken) {
	for _, vm := range taken.Frozen {
		s.Say("the file systems of VM %s were frozen for the snapshot", vm)
	}
	taken.NotFrozen = map[string]string{}
	for _, m := range group {
		if m.vm != "" && !slices.Contains(taken.Frozen, m.vm) && taken.NotFrozen[m.vm] == "" {
			taken.NotFrozen[m.vm] = m.thawed
			s.Say("the file systems of VM %s were not frozen, so the snapshot is crash-consistent: %s", m.vm, m.thawed)
		}
	}
}

// whyThawed says, from the reply to PrepareCut, why a guest's file systems were not frozen at the cut.
func whyThawed(prepared *pb.CutReply) string {
	if prepared.GetFrozenVm() != "" {
		return "the freeze expired before the snapshot was taken"
	}
	return cmp.Or(prepared.GetFreezeProblem(), "the guest is paused, or does not run qemu-guest-agent")
}

// abandonCuts releases the cuts of a snapshot that failed.
func (s SnapshotService) abandonCuts(ctx context.Context, group []*groupMember) error {
	op := &pb.NameSnapshots{GiveUp: true}
	for _, m := range group {
		if m.cut != nil {
			op.Cuts = append(op.Cuts, m.cut)
		}
	}
	if len(op.Cuts) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), admin.ShortWait)
	defer cancel()
	return s.Do(ctx, &pb.Command{Op: &pb.Command_NameSnapshots{NameSnapshots: op}})
}

// cutGroup prepares the cuts, holds writes and releases them. It returns the start times of the
// prepare and hold phases, and the longest hold.
func (s SnapshotService) cutGroup(ctx context.Context, group []*groupMember, owner string) (began, cut time.Time, longest time.Duration, err error) {
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return began, cut, 0, err
	}
	addr := map[string]*pb.Host{}
	for _, h := range hosts {
		addr[h.Host.Name] = h.Host
	}
	for _, m := range group {
		h := addr[m.host]
		if h == nil {
			return began, cut, 0, status.Errorf(status.NotFound, "there is no host %q: `cairn host ls` lists them", m.host)
		}
		if m.conn, err = s.Meta.DialHost(h); err != nil {
			return began, cut, 0, err
		}
		defer func() { err = errors.Join(err, m.conn.Close()) }()
	}
	began = time.Now()
	opened := make(chan error, 1)
	go func() { opened <- s.Meta.Open(ctx) }() // connect now, so that naming the cuts does not wait for it
	err = together.Do(group, func(m *groupMember) error {
		rep, err := metaclient.AskHost(ctx, addr[m.host], m.conn, pb.HostControlClient.PrepareCut, &pb.CutRequest{Volume: m.volume, Owner: &owner})
		m.prepared, m.vm, m.thawed = err == nil, rep.GetRunningVm(), whyThawed(rep)
		return err
	})
	if err = errors.Join(err, <-opened); err != nil {
		thawPrepared(ctx, addr, group)
		return began, cut, 0, err
	}
	cut = time.Now()
	hold := uint32(0) // a single volume is released immediately
	if len(group) > 1 {
		hold = uint32(GroupHold.Milliseconds())
	}
	var mu sync.Mutex
	note := func(us uint64) {
		mu.Lock()
		longest = max(longest, time.Duration(us)*time.Microsecond)
		mu.Unlock()
	}
	err = holdInOrder(group, func(m *groupMember) error {
		rep, err := metaclient.AskHost(ctx, addr[m.host], m.conn, pb.HostControlClient.HoldCut, &pb.CutRequest{Volume: m.volume, HoldMs: hold})
		m.contested = status.Of(err) == status.Conflict
		if err == nil {
			m.cut = &pb.Cut{VolumeId: rep.VolumeId, Layer: rep.Layer, SizeBytes: rep.SizeBytes, Marks: rep.Marks}
			note(rep.HeldUs)
			m.frozen = rep.FrozenVm
		}
		return err
	})
	if hold == 0 {
		return began, cut, longest, err
	}
	return began, cut, longest, errors.Join(err, together.Do(group, func(m *groupMember) error {
		if m.contested {
			return nil
		}
		rep, err := metaclient.AskHost(ctx, addr[m.host], m.conn, pb.HostControlClient.ReleaseCut, &pb.CutRequest{Volume: m.volume})
		if err != nil || m.cut == nil {
			return err
		}
		note(rep.HeldUs)
		m.frozen = rep.FrozenVm
		return checkHold(m.volume, rep)
	}))
}

// checkHold fails unless the reply to ReleaseCut shows that the volume's writes were held until then.
//
// ReleaseCut ends whichever hold a volume has, so a snapshot that gives up can end that of another.
// This is safe: the other one finds either no hold, or a later one whose preparation has aborted its
// cut. Both are collisions, and are retried. An expired hold is not, as each attempt stalls the guests.
func checkHold(volume string, released *pb.CutReply) error {
	switch {
	case released.Held:
		return nil
	case released.HeldUs == 0:
		return status.Errorf(status.Conflict, "another snapshot released the write hold on volume %s, or the volume has moved: try again", volume)
	}
	return status.Errorf(status.Timeout, "snapshot failed: the write hold on volume %s expired before all volumes were cut; retry", volume)
}

// holdInOrder calls hold for all members, and for the last ones after the others. A host saves a
// TPM's state to its volume when that is held. If the disks are held by then, the snapshot shows them
// and the TPM as a power cut at that moment would.
func holdInOrder(group []*groupMember, hold func(*groupMember) error) error {
	for _, last := range []bool{false, true} {
		if err := together.Do(slices.DeleteFunc(slices.Clone(group), func(m *groupMember) bool { return m.last != last }), hold); err != nil {
			return err
		}
	}
	return nil
}

// thawPrepared ends the freeze of guests' file systems for a snapshot that could not be prepared on
// all volumes. A host that it does not reach thaws them after a timeout.
func thawPrepared(ctx context.Context, hosts map[string]*pb.Host, group []*groupMember) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), GroupHold)
	defer cancel()
	_ = together.Do(group, func(m *groupMember) (err error) { // the caller reports why the snapshot failed
		if m.prepared {
			_, err = metaclient.AskHost(ctx, hosts[m.host], m.conn, pb.HostControlClient.ReleaseCut, &pb.CutRequest{Volume: m.volume})
		}
		return err
	})
}

// Clones returns the names of all clones, by parent snapshot.
func (s SnapshotService) Clones(ctx context.Context) (map[SnapshotKey][]string, error) {
	out := map[SnapshotKey][]string{}
	err := Volumes(s.Session).Each(ctx, AllVolumes(), func(v *pb.Volume) error {
		if o := v.Origin; o != nil {
			k := SnapshotKey{o.VolumeId, o.Layer}
			out[k] = append(out[k], v.Name)
		}
		return nil
	})
	return out, err
}

// SnapshotKey identifies a snapshot by volume ID and layer.
type SnapshotKey struct {
	Volume uint64
	Layer  uint32
}

// RemoveSnapshots describes the deletion of snapshots.
type RemoveSnapshots struct {
	request.Removes `kind:"snapshot"`

	Snapshots []string `json:"-"` // each as VOLUME@NAME
	Wait      bool     `json:"-" query:"wait" flag:"wait" doc:"wait until the space is reclaimed"`
	Force     bool     `json:"-" query:"force" flag:"force" doc:"delete even if a client is reading the snapshot"`
}

// Remove deletes snapshots, and starts to reclaim their space.
func (s SnapshotService) Remove(ctx context.Context, r RemoveSnapshots) error {
	var names []string
	for _, a := range r.Snapshots {
		v, snap, err := WantSnapshot(a)
		if err != nil {
			return err
		}
		if !r.Force {
			if err := s.Meta.Unused(ctx, a, ""); err != nil {
				return err
			}
		}
		if err := s.MarkDeleted(ctx, v, snap); err != nil {
			return err
		}
		if !slices.Contains(names, v) {
			names = append(names, v)
		}
	}
	for _, n := range names {
		if err := s.Reclaim(ctx, n, r.Wait); err != nil {
			return fmt.Errorf("the snapshots are deleted, but their space has not been reclaimed: %w", err)
		}
	}
	return nil
}

// MarkDeleted deletes a snapshot in the metadata only. Unlike Remove, it neither checks for
// readers nor starts to reclaim the space.
func (s SnapshotService) MarkDeleted(ctx context.Context, volume, snapshot string) error {
	return s.Do(ctx, &pb.Command{Op: &pb.Command_DeleteSnapshot{DeleteSnapshot: &pb.DeleteSnapshot{Volume: volume, Name: snapshot}}})
}

// RollbackVolume describes a rollback of a volume.
type RollbackVolume struct {
	request.Acts

	Volume   string `json:"-" path:"name" doc:"name"`
	Snapshot string `json:"-" path:"snapshot" doc:"snapshot name"`
	NoUndo   bool   `json:"-" query:"noUndo" flag:"no-undo" doc:"discard the present contents, so that the rollback cannot be undone"`
}

// Rollback reverts a detached volume to one of its snapshots.
func (s SnapshotService) Rollback(ctx context.Context, r RollbackVolume) error {
	op := &pb.RollbackVolume{Volume: r.Volume, Snapshot: r.Snapshot, NoUndo: r.NoUndo}
	res, err := s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_RollbackVolume{RollbackVolume: op}})
	if v := res.GetVolume(); v != nil && !r.NoUndo { // also if no store has recorded the rollback
		s.ReportUndo(v, r.Snapshot)
	}
	return err
}

// ReportUndo says how to undo the rollback of v to a snapshot.
func (s SnapshotService) ReportUndo(v *pb.Volume, snapshot string) {
	if undo := state.UndoOfRollback(v, snapshot); undo != "" {
		s.Say("for %.0f hours, you can return volume %s to its previous contents with `cairn snapshot rollback %s`",
			state.RollbackKeep.Hours(), v.Name, ids.SnapshotName(v.Name, undo))
	}
}

// ListSnapshots has the options of a list of snapshots.
type ListSnapshots struct {
	All bool `json:"-" query:"all" flag:"all" doc:"include the snapshots with which rollbacks can be undone"`
}

// Each calls take for each snapshot of a volume, or of all volumes if volume is nil.
func (s SnapshotService) Each(ctx context.Context, volume *string, r ListSnapshots, take func(Snapshot)) error {
	q := AllVolumes()
	if volume != nil {
		q.Q = &pb.QueryRequest_Volume{Volume: *volume}
	}
	clones, err := s.Clones(ctx)
	if err != nil {
		return err
	}
	return Volumes(s.Session).Each(ctx, q, func(v *pb.Volume) error {
		for _, snapshot := range SnapshotsOf(v, clones) {
			if r.All || snapshot.Owner != state.OwnerRollback {
				take(snapshot)
			}
		}
		return nil
	})
}

// openSnapshot makes a host serve a view of VOLUME@SNAPSHOT. fresh reports that the view is new.
func (s SnapshotService) openSnapshot(ctx context.Context, name, host string) (uri, on string, fresh bool, err error) {
	base, snapshot, err := WantSnapshot(name)
	if err != nil {
		return "", "", false, err
	}
	v, err := s.Meta.Volume(ctx, base)
	if err != nil {
		return "", "", false, err
	}
	if host == "" {
		asSnapshot(v, snapshot)
		if host, err = Volumes(s.Session).ChooseHost(ctx, v, false); err != nil {
			return "", "", false, err
		}
	}
	rep, err := metaclient.OnHost(ctx, s.Meta, host, pb.HostControlClient.AttachVolume, &pb.AttachVolumeRequest{Volume: name})
	return rep.GetUri(), host, rep.GetFresh(), err
}

// closeSnapshot closes the views of a snapshot on every host.
func (s SnapshotService) closeSnapshot(ctx context.Context, name string, force bool) error {
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return err
	}
	var errs []error
	for _, h := range hosts {
		if h.Up {
			_, err := metaclient.CallHost(ctx, s.Meta, h.Host, pb.HostControlClient.DetachVolume, &pb.DetachVolumeRequest{Volume: name, Force: force})
			down := status.Of(err) == status.Unavailable && !overShare(err) // such a host serves no views
			if !down && status.Of(err) != status.NotFound {
				errs = append(errs, err)
			}
		}
	}
	return errors.Join(errs...)
}

// Snapshot is the JSON form of a snapshot.
type Snapshot struct {
	_ struct{} `doc:"a snapshot of a volume"`

	Volume    string   `json:"volume" doc:"name of the volume"`
	Name      string   `json:"name" doc:"name"`
	Layer     uint32   `json:"layer" doc:"ID of its layer"`
	SizeBytes uint64   `json:"sizeBytes" doc:"size in bytes"`
	Created   string   `json:"created" doc:"when it was created, in RFC 3339"`
	Parent    string   `json:"parent,omitempty" doc:"the preceding snapshot"` // the preceding snapshot in the chain, skipping deleted ones
	Clones    []string `json:"clones" doc:"volumes that are cloned from it"`
	Owner     string   `json:"owner,omitempty" doc:"the part of cairn that took it and will delete it; absent for a user's"`
	Holds     []string `json:"holds,omitempty" doc:"who keeps it from being deleted"`

	Description string `json:"description,omitempty" doc:"its name in the system that asked for it, such as Kubernetes"` // for a Kubernetes VolumeSnapshot: NAMESPACE/NAME
	DataLoss    string `json:"dataLoss,omitempty" doc:"when a loss was accepted that may have changed it, in RFC 3339"`

	ETag string `json:"etag,omitempty" doc:"identifies the object and its settings, for If-Match"`
}

// SnapshotsOf returns the snapshots of v. clones is the result of SnapshotService.Clones.
func SnapshotsOf(v *pb.Volume, clones map[SnapshotKey][]string) []Snapshot {
	byID := map[uint32]*pb.Layer{}
	for _, l := range v.Layers {
		byID[l.Id] = l
	}
	views := []Snapshot{}
	for _, l := range v.Layers {
		if l.State != pb.LayerState_LAYER_STATE_SNAPSHOT {
			continue
		}
		w := Snapshot{Volume: v.Name, Name: l.Name, Layer: l.Id, SizeBytes: l.SizeBytes, Created: units.Time(l.CreatedUnixNs), Clones: []string{},
			Owner: state.OwnerOf(l), Holds: l.Holds, Description: l.Description, DataLoss: lossTime(v, l), ETag: etag.Of(l)}
		for p := l; p.HasParent && w.Parent == ""; {
			p = byID[p.Parent]
			w.Parent = p.Name
		}
		w.Clones = append(w.Clones, clones[SnapshotKey{Volume: v.Id, Layer: l.Id}]...)
		views = append(views, w)
	}
	return views
}
