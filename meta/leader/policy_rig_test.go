package leader_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/placement/driver"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// sortedKV is a state.KV whose scans stay fast during weeks of virtual time.
type sortedKV struct {
	keys   []string
	values map[string][]byte
}

func (s *sortedKV) Get(k []byte) []byte { return s.values[string(k)] }

func (s *sortedKV) Set(k, v []byte) {
	if i, found := slices.BinarySearch(s.keys, string(k)); !found {
		s.keys = slices.Insert(s.keys, i, string(k))
	}
	s.values[string(k)] = v
}

func (s *sortedKV) Delete(k []byte) {
	if i, found := slices.BinarySearch(s.keys, string(k)); found {
		s.keys = slices.Delete(s.keys, i, i+1)
	}
	delete(s.values, string(k))
}

func (s *sortedKV) Scan(prefix, from []byte, fn func(k, v []byte) bool) {
	i, _ := slices.BinarySearch(s.keys, max(string(prefix), string(from)))
	for ; i < len(s.keys) && strings.HasPrefix(s.keys[i], string(prefix)) && fn([]byte(s.keys[i]), s.values[s.keys[i]]); i++ {
	}
}

// policyRig is the real state machine, leader and steps of a run, with hosts a and b and a repository
// in memory. Only host b reaches the repositories "safe", which is encrypted, and "plain".
type policyRig struct {
	t        *testing.T
	kv       *sortedKV
	boot     time.Duration
	clock    int64
	sessions int
	term     *leader.Term
	up       string // hosts that send heartbeats
	percent  uint64 // of each store that is in use

	backups map[string]*pb.RecoveryPoint // by SUBJECT@ID
	locked  bool                         // Object Lock keeps all of them
	// before is called before and after each action of a worker, which stops if it returns an error.
	before   func(action string) error
	backedUp func(name string, point *pb.RecoveryPoint)
	expiring func(name string)
	reported func(r *pb.Protection)
}

// monday is the rig's first moment.
var monday = time.Date(2030, 1, 7, 0, 0, 0, 0, time.UTC)

func newPolicyRig(t *testing.T, volumes ...string) *policyRig {
	r := &policyRig{t: t, kv: &sortedKV{values: map[string][]byte{}}, boot: time.Hour, clock: monday.UnixNano(), up: "ab", backups: map[string]*pb.RecoveryPoint{},
		before: func(string) error { return nil }, backedUp: func(string, *pb.RecoveryPoint) {}, expiring: func(string) {}, reported: func(*pb.Protection) {}}
	r.housekeep(&pb.Housekeeping{Format: state.Format})
	for _, name := range r.up {
		h := &pb.Host{Name: string(name), KeepsTags: true, Wraps: map[string]string{"k": "mark"}, Features: append(state.Features(), state.FeatureManyLayers)}
		r.do(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: h}}})
		r.do(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: storeOf(name), Incarnation: 1, Host: h.Name, CapacityBytes: 1 << 40}}}})
	}
	for _, name := range []string{"safe", "plain"} {
		r.do(&pb.Command{Op: &pb.Command_PutRepository{PutRepository: &pb.PutRepository{Repository: &pb.Repository{Name: name, Id: name, Url: "/" + name, Hosts: []string{"b"}, Encrypted: name == "safe"}}}})
	}
	for _, name := range volumes {
		r.create(&pb.CreateVolume{Name: name})
	}
	r.elect()
	return r
}

func (r *policyRig) Read(f func(kv state.KV)) error { f(r.kv); return nil }

func (r *policyRig) Commit(cmd *pb.Command) (*pb.Result, error) {
	cmd.TimeUnixNs, cmd.ClockNs = r.today(), r.clock
	return state.Apply(r.kv, cmd), nil
}

func (r *policyRig) today() int64 { return r.clock + state.Offset(r.kv) }

func (r *policyRig) housekeep(op *pb.Housekeeping) {
	_, _ = r.Commit(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: op}})
}

// try commits a command in a session of its own.
func (r *policyRig) try(cmd *pb.Command) (*pb.Result, error) {
	r.sessions++
	cmd.Session, cmd.Seq = fmt.Sprint("test-", r.sessions), 1
	_, _ = r.Commit(&pb.Command{Session: cmd.Session, Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
	res, _ := r.Commit(cmd)
	return res, status.New(status.Kind(res.Status), res.Detail)
}

func (r *policyRig) do(cmd *pb.Command) *pb.Result {
	r.t.Helper()
	res, err := r.try(cmd)
	if err != nil {
		r.t.Fatalf("%v: %v", cmd.Op, err)
	}
	return res
}

func (r *policyRig) elect() {
	r.sessions++
	r.term = leader.New(leader.Config{Since: r.boot, Session: fmt.Sprint("leader-", r.sessions), State: r, Log: r, Placer: driver.New(), Today: func(time.Duration) int64 { return r.today() }})
}

func (r *policyRig) create(op *pb.CreateVolume) {
	op.SizeBytes, op.Replicas = 1<<30, 1
	r.do(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: op}})
	r.attach(op.Name)
}

func (r *policyRig) attach(name string) {
	r.do(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: name, Host: "a", Session: "gateway"}}})
}

func putPolicy(p *pb.ProtectionPolicy) *pb.Command {
	return &pb.Command{Op: &pb.Command_PutPolicy{PutPolicy: &pb.PutPolicy{Policy: p}}}
}

// hourly returns policy p, which snapshots everything hourly, with hourly backups if repository is set.
func hourly(repository string) *pb.ProtectionPolicy {
	p := &pb.ProtectionPolicy{Name: "p", Selector: &pb.PolicySelector{All: true}, EverySeconds: 3600, Keep: map[string]uint32{"hourly": 3}}
	if repository != "" {
		p.Repository, p.BackupEverySeconds, p.KeepBackups = repository, 3600, map[string]uint32{"hourly": 2}
	}
	return p
}

func (r *policyRig) change(edit func(p *pb.ProtectionPolicy)) {
	p := state.PolicyByName(r.kv, "p")
	edit(p)
	r.do(putPolicy(p))
}

// lead lets time pass, and then has the leader start and assign tasks.
func (r *policyRig) lead(d time.Duration) {
	r.t.Helper()
	r.boot, r.clock = r.boot+d, r.clock+int64(d)
	for _, h := range r.up {
		usage := &pb.StoreUsage{Store: storeOf(h), State: "ok", CapacityBytes: 100 << 30, LiveBytes: r.percent << 30}
		if _, err := r.term.Renew(&pb.RenewRequest{Host: string(h), Usage: []*pb.StoreUsage{usage}, Tasks: state.TasksOn(r.kv, string(h))}, r.boot); err != nil {
			r.t.Fatal(err)
		}
	}
	err := errors.Join(r.term.Protect(r.boot), r.term.Tasks(r.boot))
	if status.Of(err) == status.Expired {
		err = r.term.Tasks(r.boot)
	}
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *policyRig) running(kind string) []*pb.Task {
	return slices.DeleteFunc(state.RunningTasks(r.kv), func(t *pb.Task) bool { return t.Kind != kind })
}

// run lets time pass in steps, in which all runs are done. Drills stay unfinished.
func (r *policyRig) run(d, step time.Duration) {
	for ; d > 0; d -= step {
		r.lead(step)
		for _, t := range r.running(policy.RunKind) {
			r.work(t)
		}
	}
}

var errCrash = errors.New("the worker has crashed")

// work runs an attempt, and reports its end as a worker does.
func (r *policyRig) work(t *pb.Task) {
	w := rigWorker{policyRig: r, task: t}
	if err := json.Unmarshal(t.Arguments, &w.args); err != nil {
		r.t.Fatal(err)
	}
	r.end(t, w.args.Do(w))
}

func (r *policyRig) end(t *pb.Task, err error) {
	u := &pb.UpdateTask{State: pb.TaskState_TASK_STATE_DONE}
	switch {
	case errors.Is(err, errCrash):
		u.State = pb.TaskState_TASK_STATE_QUEUED
	case status.Of(err) == status.Unavailable:
		u.State, u.Reason = pb.TaskState_TASK_STATE_WAITING, err.Error()
	case err != nil:
		u.State, u.Reason, u.Status = pb.TaskState_TASK_STATE_FAILED, err.Error(), uint32(status.Of(err))
	}
	if _, err := r.try(&pb.Command{Task: &pb.TaskAttempt{Id: t.Id, Attempt: t.Attempt}, Op: &pb.Command_UpdateTask{UpdateTask: u}}); err != nil && status.Of(err) != status.Fenced {
		r.t.Fatal(err)
	}
}

// snapshot takes a snapshot of volumes, as a task if at is not nil.
func (r *policyRig) snapshot(at *pb.TaskAttempt, name, owner string, volumes ...uint64) error {
	op := &pb.NameSnapshots{Name: name, Owner: owner}
	for _, id := range volumes {
		v := state.VolumeByID(r.kv, id)
		for _, l := range v.Layers {
			if l.State == pb.LayerState_LAYER_STATE_DELETED { // as the volume's writer does after a merge
				r.do(&pb.Command{Op: &pb.Command_PruneLayer{PruneLayer: &pb.PruneLayer{VolumeId: id, Epoch: v.Epoch, Revision: v.Revision, Layer: l.Id}}})
			}
		}
		r.do(&pb.Command{Op: &pb.Command_PrepareSnapshot{PrepareSnapshot: &pb.PrepareSnapshot{VolumeId: id, Epoch: v.Epoch, Current: v.Top}}})
		op.Cuts = append(op.Cuts, &pb.Cut{VolumeId: id, Layer: v.Top, SizeBytes: v.SizeBytes})
	}
	_, err := r.try(&pb.Command{Task: at, Op: &pb.Command_NameSnapshots{NameSnapshots: op}})
	return err
}

// snapshots returns the names of a volume's snapshots, oldest first.
func (r *policyRig) snapshots(volume string) (names []string) {
	for _, l := range state.VolumeByName(r.kv, volume).GetLayers() {
		if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT {
			names = append(names, l.Name)
		}
	}
	return names
}

// status returns the leader's assessment of a subject.
func (r *policyRig) status(name string) *pb.ProtectionStatus {
	r.t.Helper()
	_, all, err := r.term.Protection(r.kv, "", &pb.PolicyQuery{WithPoints: true}, r.boot)
	i := slices.IndexFunc(all, func(st *pb.ProtectionStatus) bool { return st.Name == name })
	if err != nil || i < 0 {
		r.t.Fatalf("no status of %s: %v", name, err)
	}
	return all[i]
}

// metadataBackup is the state at one moment.
type metadataBackup struct {
	kv    sortedKV
	clock int64
}

func (r *policyRig) backUpMetadata() metadataBackup {
	return metadataBackup{sortedKV{slices.Clone(r.kv.keys), maps.Clone(r.kv.values)}, r.clock}
}

// restoreMetadata restores a backup, and opens its volumes. Tasks stay paused.
func (r *policyRig) restoreMetadata(b metadataBackup) {
	today, restorer := r.today(), &state.Restorer{MadeUnixNs: b.clock}
	r.kv, r.clock = &sortedKV{values: map[string][]byte{}}, b.clock
	b.kv.Scan(nil, nil, func(k, v []byte) bool {
		if k, v = restorer.Pair(k, v); k != nil {
			r.kv.Set(k, v)
		}
		return true
	})
	for _, mark := range restorer.Marks() {
		r.kv.Set(mark[0], mark[1])
	}
	r.housekeep(&pb.Housekeeping{Restored: uint64(r.sessions)})
	r.setToday(today)
	for _, v := range state.Volumes(r.kv) {
		r.do(&pb.Command{Op: &pb.Command_TrustVolume{TrustVolume: &pb.TrustVolume{Volume: v.Name}}})
		r.attach(v.Name)
	}
	r.elect()
}

func (r *policyRig) setToday(unix int64) {
	offset := unix - r.clock
	r.housekeep(&pb.Housekeeping{OffsetNs: &offset})
}

// rigWorker implements policy.Worker.
type rigWorker struct {
	*policyRig
	task *pb.Task
	args policy.Run
}

func (w rigWorker) attempt() *pb.TaskAttempt {
	return &pb.TaskAttempt{Id: w.task.Id, Attempt: w.task.Attempt}
}

// step runs an action unless the worker stops before it. It may also stop before it learns the result.
func (w rigWorker) step(action string, f func() error) error {
	if err := w.before(action); err != nil {
		return err
	}
	if err := f(); err != nil {
		return err
	}
	return w.before("after " + action)
}

func (w rigWorker) Report(op *pb.ReportRun) (p *pb.ProtectionPolicy, r *pb.Protection, err error) {
	err = w.step("report", func() error {
		res, err := w.try(&pb.Command{Task: w.attempt(), Op: &pb.Command_ReportRun{ReportRun: op}})
		if p, r = res.Policy, res.Protection; err == nil {
			w.reported(r)
		}
		return err
	})
	return p, r, err
}

func (w rigWorker) Snapshot() ([]uint64, error) {
	volumes := w.task.Scope.ReadVolumes
	return volumes, w.step("snapshot", func() error {
		if state.PolicySnapshot(state.VolumeByID(w.kv, volumes[0]), w.args.Policy, w.args.Point) != nil {
			return nil
		}
		return w.snapshot(w.attempt(), w.args.Point, policy.Owner(w.args.Policy), volumes...)
	})
}

func (rigWorker) InUse(*pb.RecoveryPoint) bool { return false }

func storedName(point *pb.RecoveryPoint) string { return point.StoredAs + "@" + point.Name }

func (w rigWorker) BackUp(point *pb.RecoveryPoint) error {
	return w.step("backup", func() error {
		w.backedUp(storedName(point), point)
		w.backups[storedName(point)] = point
		return nil
	})
}

func (w rigWorker) Missing(points []*pb.RecoveryPoint) ([]*pb.RecoveryPoint, error) {
	return slices.DeleteFunc(points, func(point *pb.RecoveryPoint) bool { return w.backups[storedName(point)] != nil }), w.before("list")
}

func (w rigWorker) Expire(point *pb.RecoveryPoint) (locked bool, err error) {
	if w.locked {
		return true, nil
	}
	w.expiring(storedName(point))
	return false, w.step("expire", func() error {
		delete(w.backups, storedName(point))
		return nil
	})
}
