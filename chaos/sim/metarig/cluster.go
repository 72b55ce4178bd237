// Package metarig runs the metadata state machine and the leader of a cluster without a data path, in
// virtual time that passes in large steps. The simulator and the leader's tests run policies on it.
package metarig

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/placement/driver"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Cluster has the hosts a and b. Only host b reaches the repositories "safe", which is encrypted, and
// "plain".
type Cluster struct {
	KV      *sortedKV
	Boot    time.Duration // the leader's monotonic time
	Clock   int64         // cluster time
	Term    *leader.Term
	Up      string // hosts that send heartbeats
	Percent uint64 // of each store that is in use

	fail     func(format string, args ...any)
	sessions int
}

// Monday is the rig's first moment.
var Monday = time.Date(2030, 1, 7, 0, 0, 0, 0, time.UTC)

func storeOf(host rune) []byte { return bytes.Repeat([]byte{byte(host)}, 16) }

// New returns a cluster with attached volumes. It reports unexpected errors to fail.
func New(fail func(format string, args ...any), volumes ...string) *Cluster {
	r := &Cluster{fail: fail, KV: &sortedKV{values: map[string][]byte{}}, Boot: time.Hour, Clock: Monday.UnixNano(), Up: "ab"}
	r.Housekeep(&pb.Housekeeping{Format: state.Format})
	for _, name := range r.Up {
		h := &pb.Host{Name: string(name), KeepsTags: true, Wraps: map[string]string{"k": "mark"}, Features: append(state.Features(), state.FeatureManyLayers)}
		r.Do(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: h}}})
		r.Do(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: storeOf(name), Incarnation: 1, Host: h.Name, CapacityBytes: 1 << 40}}}})
	}
	for _, name := range []string{"safe", "plain"} {
		r.Do(&pb.Command{Op: &pb.Command_PutRepository{PutRepository: &pb.PutRepository{Repository: &pb.Repository{Name: name, Id: name, Url: "/" + name, Hosts: []string{"b"}, Encrypted: name == "safe"}}}})
	}
	for _, name := range volumes {
		r.Create(&pb.CreateVolume{Name: name})
	}
	r.Elect()
	return r
}

// Read gives the leader the state.
func (r *Cluster) Read(f func(kv state.KV)) error { f(r.KV); return nil }

// Commit applies a command at once.
func (r *Cluster) Commit(cmd *pb.Command) (*pb.Result, error) {
	cmd.TimeUnixNs, cmd.ClockNs = r.Today(), r.Clock
	return state.Apply(r.KV, cmd), nil
}

// Today returns the calendar time in Unix nanoseconds.
func (r *Cluster) Today() int64 { return r.Clock + state.Offset(r.KV) }

// Housekeep commits an entry of the metadata service itself.
func (r *Cluster) Housekeep(op *pb.Housekeeping) {
	_, _ = r.Commit(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: op}})
}

// Try commits a command in a session of its own.
func (r *Cluster) Try(cmd *pb.Command) (*pb.Result, error) {
	r.sessions++
	cmd.Session, cmd.Seq = fmt.Sprint("test-", r.sessions), 1
	_, _ = r.Commit(&pb.Command{Session: cmd.Session, Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
	res, _ := r.Commit(cmd)
	return res, status.New(status.Kind(res.Status), res.Detail)
}

// Do commits a command that must succeed.
func (r *Cluster) Do(cmd *pb.Command) *pb.Result {
	res, err := r.Try(cmd)
	if err != nil {
		r.fail("%v: %v", cmd.Op, err)
	}
	return res
}

// Elect replaces the leader.
func (r *Cluster) Elect() {
	r.sessions++
	r.Term = leader.New(leader.Config{Since: r.Boot, Session: fmt.Sprint("leader-", r.sessions), State: r, Log: r, Placer: driver.New(), Today: func(time.Duration) int64 { return r.Today() }})
}

// Create creates a volume and attaches it.
func (r *Cluster) Create(op *pb.CreateVolume) {
	op.SizeBytes, op.Replicas = 1<<30, 1
	r.Do(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: op}})
	r.attach(op.Name)
}

func (r *Cluster) attach(name string) {
	r.Do(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: name, Host: "a", Session: "gateway"}}})
}

// PutPolicy returns the command that creates or changes a policy.
func PutPolicy(p *pb.ProtectionPolicy) *pb.Command {
	return &pb.Command{Op: &pb.Command_PutPolicy{PutPolicy: &pb.PutPolicy{Policy: p}}}
}

// Hourly returns policy p, which snapshots everything hourly, with hourly backups if repository is set.
func Hourly(repository string) *pb.ProtectionPolicy {
	p := &pb.ProtectionPolicy{Name: "p", Selector: &pb.PolicySelector{All: true}, EverySeconds: 3600, Keep: map[string]uint32{"hourly": 3}}
	if repository != "" {
		p.Repository, p.BackupEverySeconds, p.KeepBackups = repository, 3600, map[string]uint32{"hourly": 2}
	}
	return p
}

// Change edits policy p.
func (r *Cluster) Change(edit func(p *pb.ProtectionPolicy)) {
	p := state.PolicyByName(r.KV, "p")
	edit(p)
	r.Do(PutPolicy(p))
}

// Lead lets time pass, and then has the leader start and assign tasks.
func (r *Cluster) Lead(d time.Duration) {
	r.Boot, r.Clock = r.Boot+d, r.Clock+int64(d)
	for _, h := range r.Up {
		usage := &pb.StoreUsage{Store: storeOf(h), Condition: pb.StoreUsage_OK, CapacityBytes: 100 << 30, LiveBytes: r.Percent << 30}
		if _, err := r.Term.Renew(&pb.RenewRequest{Host: string(h), Usage: []*pb.StoreUsage{usage}, Tasks: state.TasksOn(r.KV, string(h))}, r.Boot); err != nil {
			r.fail("%v", err)
		}
	}
	err := errors.Join(r.Term.Protect(r.Boot), r.Term.Tasks(r.Boot))
	if status.Of(err) == status.Expired {
		err = r.Term.Tasks(r.Boot)
	}
	if err != nil {
		r.fail("%v", err)
	}
}

// Running returns the running tasks of a kind.
func (r *Cluster) Running(kind string) []*pb.Task {
	return slices.DeleteFunc(state.RunningTasks(r.KV), func(t *pb.Task) bool { return t.Kind != kind })
}

// ErrCrash is the outcome of an attempt whose worker has crashed.
var ErrCrash = errors.New("the worker has crashed")

// End reports the outcome of an attempt, as a worker does.
func (r *Cluster) End(t *pb.Task, err error) {
	u := &pb.UpdateTask{State: pb.TaskState_TASK_STATE_DONE}
	switch {
	case errors.Is(err, ErrCrash):
		u.State = pb.TaskState_TASK_STATE_QUEUED
	case status.Of(err) == status.Unavailable:
		u.State, u.Reason = pb.TaskState_TASK_STATE_WAITING, err.Error()
	case err != nil:
		u.State, u.Reason, u.Status = pb.TaskState_TASK_STATE_FAILED, err.Error(), uint32(status.Of(err))
	}
	if _, err := r.Try(&pb.Command{Task: &pb.TaskAttempt{Id: t.Id, Attempt: t.Attempt}, Op: &pb.Command_UpdateTask{UpdateTask: u}}); err != nil && status.Of(err) != status.Fenced {
		r.fail("%v", err)
	}
}

// Snapshot takes a snapshot of volumes, as a task if at is not nil.
func (r *Cluster) Snapshot(at *pb.TaskAttempt, name, owner string, volumes ...uint64) error {
	op := &pb.NameSnapshots{Name: name, Owner: owner}
	for _, id := range volumes {
		v := state.VolumeByID(r.KV, id)
		for _, l := range v.Layers {
			if l.State == pb.LayerState_LAYER_STATE_DELETED { // as the volume's writer does after a merge
				r.Do(&pb.Command{Op: &pb.Command_PruneLayer{PruneLayer: &pb.PruneLayer{VolumeId: id, Epoch: v.Epoch, Revision: v.Revision, Layer: l.Id}}})
			}
		}
		r.Do(&pb.Command{Op: &pb.Command_PrepareSnapshot{PrepareSnapshot: &pb.PrepareSnapshot{VolumeId: id, Epoch: v.Epoch, Current: v.Top}}})
		op.Cuts = append(op.Cuts, &pb.Cut{VolumeId: id, Layer: v.Top, SizeBytes: v.SizeBytes})
	}
	_, err := r.Try(&pb.Command{Task: at, Op: &pb.Command_NameSnapshots{NameSnapshots: op}})
	return err
}

// Snapshots returns the names of a volume's snapshots, oldest first.
func (r *Cluster) Snapshots(volume string) (names []string) {
	for _, l := range state.VolumeByName(r.KV, volume).GetLayers() {
		if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT {
			names = append(names, l.Name)
		}
	}
	return names
}

// Status returns the leader's assessment of a subject.
func (r *Cluster) Status(name string) *pb.ProtectionStatus {
	_, all, err := r.Term.Protection(r.KV, "", &pb.PolicyQuery{WithPoints: true}, r.Boot)
	i := slices.IndexFunc(all, func(st *pb.ProtectionStatus) bool { return st.Name == name })
	if err != nil || i < 0 {
		r.fail("no status of %s: %v", name, err)
	}
	return all[i]
}

// MetadataBackup is the state at one moment.
type MetadataBackup struct {
	kv    sortedKV
	clock int64
}

// BackUpMetadata copies the state.
func (r *Cluster) BackUpMetadata() MetadataBackup {
	return MetadataBackup{sortedKV{slices.Clone(r.KV.keys), maps.Clone(r.KV.values)}, r.Clock}
}

// RestoreMetadata restores a backup, and opens its volumes. Tasks stay paused.
func (r *Cluster) RestoreMetadata(b MetadataBackup) {
	today, restorer := r.Today(), &state.Restorer{MadeUnixNs: b.clock}
	r.KV, r.Clock = &sortedKV{values: map[string][]byte{}}, b.clock
	b.kv.Scan(nil, nil, func(k, v []byte) bool {
		if k, v = restorer.Pair(k, v); k != nil {
			r.KV.Set(k, v)
		}
		return true
	})
	for _, mark := range restorer.Marks() {
		r.KV.Set(mark[0], mark[1])
	}
	r.Housekeep(&pb.Housekeeping{Restored: uint64(r.sessions)})
	r.SetToday(today)
	for _, v := range state.Volumes(r.KV) {
		r.Do(&pb.Command{Op: &pb.Command_TrustVolume{TrustVolume: &pb.TrustVolume{Volume: v.Name}}})
		if v.Owner == "" {
			r.attach(v.Name)
		}
	}
	r.Elect()
}

// SetToday moves the calendar, but not cluster time.
func (r *Cluster) SetToday(unix int64) {
	offset := unix - r.Clock
	r.Housekeep(&pb.Housekeeping{OffsetNs: &offset})
}

// Attempt returns the attempt that a task's row describes.
func Attempt(t *pb.Task) *pb.TaskAttempt { return &pb.TaskAttempt{Id: t.Id, Attempt: t.Attempt} }

// StoredName returns SUBJECT@ID.
func StoredName(point *pb.RecoveryPoint) string { return point.StoredAs + "@" + point.Name }

// ReportRun sends the report of a policy's run.
func (r *Cluster) ReportRun(t *pb.Task, op *pb.ReportRun) (*pb.ProtectionPolicy, *pb.Protection, error) {
	res, err := r.Try(&pb.Command{Task: Attempt(t), Op: &pb.Command_ReportRun{ReportRun: op}})
	return res.Policy, res.Protection, err
}

// SnapshotRun takes the snapshot of a policy's run, unless it exists.
func (r *Cluster) SnapshotRun(t *pb.Task, args policy.Run) error {
	volumes := t.Scope.ReadVolumes
	if state.PolicySnapshot(state.VolumeByID(r.KV, volumes[0]), args.Policy, args.Point) != nil {
		return nil
	}
	return r.Snapshot(Attempt(t), args.Point, policy.Owner(args.Policy), volumes...)
}
