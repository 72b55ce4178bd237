// This file starts the runs and restore drills of protection policies, and the sweeps of
// repositories, when they are due.

package leader

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	// A pass reads every volume and record. The pause after it grows with their number and size, so
	// that the passes take well under a percent of a core.
	restPerRow, restPerLayer = 5 * time.Millisecond, 250 * time.Microsecond
	maxRest                  = 5 * time.Minute

	// maxQueuedRuns limits the runs of one tenant's policies, or of the cluster's, that wait for a worker.
	// One that has been queued for stuckAfter is probably waiting for something else, and does not count.
	maxQueuedRuns = 32
	stuckAfter    = 5 * time.Minute
	// stuckWaits is the number of attempts without progress after which a task gives way to the next.
	stuckWaits = 5

	// DrillPoolPercent is the usage of the stores within which a drill's scratch volumes must fit.
	DrillPoolPercent = 70
	// Near these limits a policy takes only the snapshots that its backups need.
	scarceStorePercent, scarceLayersPercent = 90, 90
	// lastLayers is the number of a volume's free layers from which its backups become rarer.
	lastLayers = 8
)

// policyPasses is the state of Protect, which is its only user.
type policyPasses struct {
	next    time.Duration
	changes uint64 // state.PolicyChanges at the last pass
}

// protected is one subject under one policy.
type protected struct {
	policy.Subject
	policy   *pb.ProtectionPolicy
	record   *pb.Protection
	selected bool
	exists   bool
}

// policyView is what one pass or query knows about the cluster.
type policyView struct {
	kv          state.KV
	now         policy.Now
	inventory   policy.Inventory
	subjects    []protected
	missing     []*pb.MissingName
	standbys    []*pb.Standby
	standbyJobs []standbyJob

	hosts      []*pb.Host          // up and in service
	fullStores map[string]bool     // by id
	drillRoom  uint64              // bytes, until the stores reach DrillPoolPercent
	drills     map[string]*pb.Task // the unfinished ones, by state.DrillSlot
	layerLimit int
}

// viewPolicies pairs the subjects of policies with their records.
func (t *Term) viewPolicies(kv state.KV, policies []*pb.ProtectionPolicy, now time.Duration) *policyView {
	w := &policyView{kv: kv, inventory: state.Inventory(kv), fullStores: map[string]bool{}, layerLimit: state.LayerLimit(kv)}
	w.now = policy.Now{Unix: t.cfg.Today(now), Clock: t.clusterTime(kv, now)}
	for _, h := range t.Hosts(kv, now) {
		if h.Up && !state.TakesNothing(h.Host) {
			w.hosts = append(w.hosts, h.Host)
		}
		for _, st := range h.Stores {
			if size := st.Usage.GetCapacityBytes(); st.Up && size > 0 && !st.Store.Retired {
				w.fullStores[string(st.Store.Id)] = inUse(st.Usage)*100 >= size*scarceStorePercent
				w.drillRoom += drillRoomOn(h.Host, st.Usage)
			}
		}
	}
	w.standbys = state.Standbys(kv)
	for _, p := range policies {
		if state.Follows(kv, p) {
			w.addStandbyJobs(p)
		} else {
			w.add(p)
		}
	}
	w.drills = w.unfinishedDrills()
	return w
}

func (w *policyView) add(p *pb.ProtectionPolicy) {
	records := state.Protections(w.kv, p.Name)
	unpaired := map[string]*pb.Protection{}
	for _, r := range records {
		unpaired[policy.Key(r.Subject)] = r
	}
	subjects, missing := policy.Select(p, w.inventory)
	w.missing = append(w.missing, slices.DeleteFunc(missing, w.isStandby)...)
	for _, s := range subjects {
		k := policy.Key(s.ID)
		w.subjects = append(w.subjects, protected{s, p, cmp.Or(unpaired[k], policy.NewRecord(p.Name, s.ID, w.now.Clock)), true, true})
		delete(unpaired, k)
	}
	for _, r := range records {
		if unpaired[policy.Key(r.Subject)] != nil {
			s, exists := state.SubjectOf(w.kv, r.Subject)
			w.subjects = append(w.subjects, protected{s, p, r, false, exists})
		}
	}
}

// Protect starts what is due. Most calls only find that the next pass is not due yet.
func (t *Term) Protect(now time.Duration) error {
	var ops []*pb.SchedulePolicy
	err := t.cfg.State.Read(func(kv state.KV) {
		changes := state.PolicyChanges(kv)
		if changes == t.passes.changes && now < t.passes.next || !state.HasPolicies(kv) || state.TasksPaused(kv) {
			return
		}
		w := t.viewPolicies(kv, state.Policies(kv), now)
		runs, more := w.dueRuns()
		ops = slices.Concat(w.forgotten(), runs, w.dueDrills())
		ops = slices.Concat(ops, w.dueVerifications(), w.dueStandbyJobs())
		t.passes = policyPasses{now + w.rest(more), changes}
	})
	for _, op := range ops {
		if err == nil {
			err = t.schedule(op)
		}
	}
	if err != nil {
		t.passes.next = 0
	}
	return err
}

// schedule commits a decision. If its task is refused, the record says why. After a conflict the
// next pass decides again.
func (t *Term) schedule(op *pb.SchedulePolicy) error {
	res, err := t.doAfterPause(&pb.Command{Op: &pb.Command_SchedulePolicy{SchedulePolicy: op}})
	switch kind := status.Kind(res.GetStatus()); {
	case err != nil, kind == status.OK, kind == status.Conflict:
		return err
	case op.Task == nil || kind == status.Expired:
		return status.New(kind, res.Detail)
	}
	op.Task, op.Reason = nil, res.Detail
	return t.schedule(op)
}

// doAfterPause commits a command even if the leader's session has expired since the last one.
func (t *Term) doAfterPause(cmd *pb.Command) (*pb.Result, error) {
	res, err := t.do(Name, cmd)
	if err == nil && status.Kind(res.Status) == status.Expired {
		return t.do(Name, cmd)
	}
	return res, err
}

// rest returns the pause until the next pass. more reports that runs are waiting to be started.
func (w *policyView) rest(more bool) time.Duration {
	rest, most := time.Duration(len(w.inventory.Volumes)+len(w.subjects))*restPerRow, maxRest
	for _, v := range w.inventory.Volumes {
		rest += time.Duration(len(v.Layers)) * restPerLayer
	}
	for _, s := range w.subjects {
		rest += time.Duration(len(s.record.Snapshots.Points)+len(s.record.Backups.Points)) * restPerLayer
		most = min(most, time.Duration(s.policy.EverySeconds)*time.Second/8)
	}
	for _, f := range w.standbyJobs {
		rest += 2 * (restPerRow + time.Duration(len(f.record.Snapshots.Points))*restPerLayer) // its volumes are not in the inventory
		most = min(most, time.Duration(f.policy.EverySeconds)*time.Second/8)
	}
	if more {
		rest /= 16
	}
	return min(rest, most)
}

func (s protected) decision(action pb.SchedulePolicy_Action) *pb.SchedulePolicy {
	return &pb.SchedulePolicy{Action: action, Policy: s.policy.Name, PolicyRevision: s.policy.Revision, Subject: s.record.Subject, Revision: s.record.Revision}
}

// forgotten returns what to do about the subjects that are gone.
func (w *policyView) forgotten() (ops []*pb.SchedulePolicy) {
	for _, s := range w.subjects {
		switch why := w.retirement(s); {
		case len(ops) == maxQueuedRuns:
			return ops
		case why != "":
			ops = append(ops, w.planRetirement(s, why))
		case !s.exists && (!s.record.Retired || s.record.Run.Task == 0):
			ops = append(ops, s.decision(pb.SchedulePolicy_FORGET))
		}
	}
	return ops
}

// longestWaiting orders jobs: those on request first, and then by their last start.
func longestWaiting(a, b *pb.PolicyJob) int {
	switch {
	case a.Requested == b.Requested:
		return cmp.Compare(a.StartedClockNs, b.StartedClockNs)
	case a.Requested:
		return -1
	}
	return 1
}

// dueRuns returns the runs to start now, and whether more are due.
func (w *policyView) dueRuns() (ops []*pb.SchedulePolicy, more bool) {
	var due []protected
	queued := map[string]int{} // by tenant; the cluster's policies count as one
	for _, s := range w.subjects {
		var last *pb.Task
		if id := s.record.Run.Task; id != 0 {
			last = state.TaskByID(w.kv, id)
		}
		if last.GetState() == pb.TaskState_TASK_STATE_QUEUED && time.Duration(w.now.Clock-s.record.Run.StartedClockNs) < stuckAfter {
			queued[s.policy.Tenant]++
		}
		if s.selected && policy.RunDue(s.policy, s.record, w.now) && (last == nil || w.stuck(last)) {
			due = append(due, s)
		}
	}
	slices.SortStableFunc(due, func(a, b protected) int { return longestWaiting(a.record.Run, b.record.Run) })
	for _, s := range due {
		if queued[s.policy.Tenant] < maxQueuedRuns {
			queued[s.policy.Tenant]++
			ops = append(ops, w.planRun(s))
		}
	}
	return ops, len(ops) < len(due)
}

// stuck reports whether a task should give way. Otherwise an unreachable repository would also stop
// a subject's snapshots, and all other drills.
func (w *policyView) stuck(t *pb.Task) bool {
	if t.State == pb.TaskState_TASK_STATE_WAITING {
		return t.Waits >= stuckWaits
	}
	return w.stranded(t) != ""
}

// stranded says why no host can run a task that has been queued for a while, or returns "". t may be
// nil.
func (w *policyView) stranded(t *pb.Task) string {
	if t.GetState() != pb.TaskState_TASK_STATE_QUEUED {
		return ""
	}
	queued := min(time.Duration(w.now.Clock-t.ProgressClockNs), time.Duration(w.now.Unix-t.CreatedUnixNs).Abs())
	if err := w.runnable(t.Scope); queued >= stuckAfter && err != nil {
		return err.Error()
	}
	return ""
}

// runnable returns an error if no host can run a task with this scope now.
func (w *policyView) runnable(scope *pb.TaskScope) error {
	_, err := state.TaskHosts(w.kv, &pb.Task{Scope: scope}, w.hosts)
	return err
}

// scarcity says why a subject should get no snapshot that its backups do not need, or returns "".
func (w *policyView) scarcity(s protected) string {
	for _, v := range s.Volumes {
		if len(v.Layers)*100 >= w.layerLimit*scarceLayersPercent {
			return fmt.Sprintf("no snapshot was taken, because volume %s has %d of at most %d layers: delete some of its snapshots", v.Name, len(v.Layers), w.layerLimit)
		}
		if slices.ContainsFunc(v.Members, func(m *pb.Member) bool { return w.fullStores[string(m.Store)] }) {
			return fmt.Sprintf("no snapshot was taken, because a store of volume %s is nearly full: free or add space", v.Name)
		}
	}
	return ""
}

// sparesLayers returns an error if a scheduled backup should wait. Nothing is merged while a replica
// resyncs, so the interval doubles with each of a volume's last free layers. That must not happen
// where users' snapshots alone can reach them.
func (w *policyView) sparesLayers(s protected) error {
	last := policy.NewestGood(s.record.Backups)
	if last == nil || s.record.Run.Requested || s.record.NeedsFull || state.ReservedLayers(w.layerLimit) <= lastLayers {
		return nil
	}
	for _, v := range s.Volumes {
		free := max(1, w.layerLimit-len(v.Layers))
		if free <= lastLayers && (w.now.Clock-last.ClockNs)/int64(time.Second) < s.policy.BackupEverySeconds<<(lastLayers+1-free) {
			return fmt.Errorf("volume %s has %d of at most %d layers, so it is backed up less often until its deleted snapshots are merged: see `cairn volume show %[1]s`",
				v.Name, len(v.Layers), w.layerLimit)
		}
	}
	return nil
}

func (w *policyView) planRun(s protected) *pb.SchedulePolicy {
	op := s.decision(pb.SchedulePolicy_RUN)
	op.Replaces = s.record.Run.Task
	op.Reason = w.stranded(state.TaskByID(w.kv, op.Replaces))
	args := policy.Run{Policy: s.policy.Name, Point: policy.NextName(s.record, w.now), VM: s.ID.Vm, VolumeID: s.ID.VolumeId, Metadata: s.ID.Metadata}
	scope := &pb.TaskScope{ReadVolumes: s.VolumeIDs(), Vm: s.ID.Vm, Metadata: s.ID.Metadata}
	what := "snapshot"
	if policy.BackupDue(s.policy, s.record, w.now) {
		scope.Repository = s.policy.Repository
		err := cmp.Or(state.CheckBackupOf(w.kv, s.policy, s.Subject), w.sparesLayers(s))
		// A first run waits for the repository's hosts. Later ones take at least their snapshots.
		if again := op.Replaces != 0 || s.record.Run.GetLast().GetFailed(); err == nil && again && len(s.policy.Keep) > 0 && !s.ID.Metadata {
			err = w.runnable(scope)
		}
		if err != nil {
			args.NoBackup, scope.Repository = "no backup was made: "+err.Error(), ""
		} else {
			args.Repository, what = scope.Repository, "back up"
		}
	}
	scarce := w.scarcity(s)
	if args.Repository == "" && (scarce != "" || s.ID.Metadata) {
		if len(policy.ExpiredSnapshots(s.policy, s.record, w.now.Clock)) == 0 {
			op.Reason = cmp.Or(args.NoBackup, scarce)
			return op
		}
		args.NoSnapshot, what = cmp.Or(args.NoBackup, scarce), "expire the snapshots of"
	}
	op.Run = &pb.PolicyRun{Name: args.Point, StoredAs: s.Name, Volumes: s.VolumeIDs(), Backup: args.Repository != "", OnlyForBackup: scarce != ""}
	op.Task = s.task(policy.RunKind, what, args, scope)
	return op
}

func (s protected) task(kind, what string, args any, scope *pb.TaskScope) *pb.Task {
	encoded, err := json.Marshal(args)
	if err != nil {
		panic(fmt.Sprintf("leader: encoding %T: %v", args, err)) // it has only strings and numbers
	}
	return &pb.Task{Kind: kind, Arguments: encoded, Summary: fmt.Sprintf("%s %v (policy %s)", what, s.Subject, s.policy.Name), Scope: scope, Policy: s.policy.Name, Tenant: s.policy.Tenant}
}

// drillBlocked says why a subject cannot be drilled now, or returns "".
func (w *policyView) drillBlocked(s protected) string {
	point := policy.Drillable(s.policy, s.record)
	switch {
	case s.ID.Metadata:
		return "a backup of the metadata is verified when it is made"
	case point == nil || slices.ContainsFunc(point.Volumes, func(id uint64) bool { return state.PolicySnapshot(s.volume(id), s.policy.Name, point.Name) == nil }):
		return fmt.Sprintf("it has no good backup whose snapshot still exists: make one with `cairn protect run %s`", s.policy.Name)
	case s.needsScratch() && !w.scratchFits(point):
		return fmt.Sprintf("its temporary volumes would fill the stores beyond %d %%: free or add space, or turn off --boot", DrillPoolPercent)
	}
	if err := w.runnable(&pb.TaskScope{Repository: s.policy.Repository}); err != nil {
		return err.Error()
	}
	return ""
}

// volume returns one of a subject's present volumes, or nil.
func (s protected) volume(id uint64) *pb.Volume {
	if i := slices.IndexFunc(s.Volumes, func(v *pb.Volume) bool { return v.Id == id }); i >= 0 {
		return s.Volumes[i]
	}
	return nil
}

// planDrill starts a subject's drill in place of current, which may be nil.
func (w *policyView) planDrill(s protected, current *pb.Task) *pb.SchedulePolicy {
	point := policy.Drillable(s.policy, s.record)
	args := policy.Drill{Policy: s.policy.Name, Repository: s.policy.Repository, Volume: point.StoredAs, Volumes: point.Volumes, Point: point.Name}
	if s.ID.Vm != "" {
		args.VM, args.Volume, args.Boot = point.StoredAs, "", s.policy.Boot
	}
	op := s.decision(pb.SchedulePolicy_DRILL)
	op.Point, op.Replaces, op.Reason = point.Sequence, current.GetId(), w.stranded(current)
	op.Task = s.task(policy.DrillKind, "drill the restore of", args, &pb.TaskScope{ReadVolumes: point.Volumes, Vm: s.ID.Vm, Repository: s.policy.Repository, Creates: s.needsScratch()})
	return op
}

// Sweep starts the sweeps of repositories that are due. They also renew Object Locks.
func (t *Term) Sweep(now time.Duration) error {
	var names []string
	err := t.cfg.State.Read(func(kv state.KV) { names = state.SweepsDue(kv, t.clusterTime(kv, now)) })
	for _, name := range names {
		res, derr := t.doAfterPause(&pb.Command{Op: &pb.Command_SweepRepository{SweepRepository: &pb.SweepRepository{Name: name}}})
		if derr != nil {
			return derr
		}
		err = cmp.Or(err, status.New(status.Kind(res.Status), res.Detail))
	}
	return err
}
