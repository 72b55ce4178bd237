package leader_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// knownPoint is a recovery point that the cluster was told is complete.
type knownPoint struct {
	name  string // SUBJECT@ID
	tiers []string
	clock int64
	bad   bool
}

// retentionUntil is a retention, and the cluster time at which it was replaced.
type retentionUntil struct {
	snapshots, backups map[string]uint32
	until              int64
}

// knowledge is what the policy may go by. It is saved and restored with the metadata.
type knowledge struct {
	snapshots, backups []knownPoint    // oldest first
	own                map[string]bool // points that the policy has begun
	retentions         []retentionUntil
	passed             string
	needsFull          bool
	builtOnBad         map[string]bool // backups that were under way when a drill found a mismatch
}

func (k knowledge) clone() knowledge {
	k.snapshots, k.backups, k.retentions = slices.Clone(k.snapshots), slices.Clone(k.backups), slices.Clone(k.retentions)
	k.own, k.builtOnBad = maps.Clone(k.own), maps.Clone(k.builtOnBad)
	return k
}

// retentionModel judges every removal of one volume's recovery points, without the code under test.
type retentionModel struct {
	*policyRig
	knowledge
	rng      *rand.Rand
	faults   bool
	existing []string // the volume's snapshots at the last look
	held     string
	saved    *metadataBackup
	savedAs  knowledge
	removed  int
}

// Retention never removes a point that a tier, a hold or a drill keeps, nor one that is not its own,
// whatever the clocks, the workers and the administrator do. Each subtest is named for its seed.
func TestRetentionModel(t *testing.T) { testRetentionModel(t, 10) }

func TestLongRetentionModel(t *testing.T) {
	testenv.Long(t)
	testRetentionModel(t, 200)
}

func testRetentionModel(t *testing.T, seeds uint64) {
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			m := &retentionModel{policyRig: newPolicyRig(t, "v"), rng: rand.New(rand.NewPCG(seed, 4)), faults: true}
			m.before, m.backedUp, m.expiring, m.reported = m.interfere, m.checkBackup, m.checkExpiry, m.checkRecord
			m.createPolicy()
			for range 500 {
				m.administer()
				m.step()
			}
			m.checkRecovery()
		})
	}
}

func (m *retentionModel) chance(n int) bool { return m.faults && m.rng.IntN(n) == 0 }

func (m *retentionModel) randomKeep() map[string]uint32 {
	keep := map[string]uint32{"hourly": 1 + m.rng.Uint32N(5)}
	for _, tier := range []string{"last", "daily", "weekly", "yearly"} {
		if m.rng.IntN(2) == 0 {
			keep[tier] = 1 + m.rng.Uint32N(3)
		}
	}
	return keep
}

func (m *retentionModel) createPolicy() {
	p := hourly("safe")
	p.Keep, p.KeepBackups, p.DrillEverySeconds, p.BackupEverySeconds = m.randomKeep(), m.randomKeep(), 6*3600, 3600<<m.rng.IntN(2)
	m.do(putPolicy(p))
	m.knowledge = knowledge{own: map[string]bool{}, builtOnBad: map[string]bool{}, retentions: []retentionUntil{{p.Keep, p.KeepBackups, 1 << 62}}}
}

func (m *retentionModel) step() {
	m.lead(time.Duration(5+m.rng.IntN(40)) * time.Minute)
	if n, d := len(m.running(policy.RunKind)), len(m.running(policy.DrillKind)); n > 1 || d > 1 || n+d > 0 && state.TasksPaused(m.kv) {
		m.t.Fatalf("%d runs and %d drills are under way; paused: %v", n, d, state.TasksPaused(m.kv))
	}
	for _, t := range m.running(policy.RunKind) {
		var args policy.Run
		_ = json.Unmarshal(t.Arguments, &args) // work reports the error
		m.own["v@"+args.Point] = true
		m.work(t)
	}
	if !m.faults || m.chance(6) {
		m.endDrill()
	}
}

// interfere stops a worker, or lets something happen between two of its actions.
func (m *retentionModel) interfere(action string) error {
	switch {
	case m.chance(40):
		return errCrash
	case m.chance(80):
		return status.Errorf(status.IO, "an error in %s", action)
	case action == "backup" && m.chance(8):
		return status.Errorf(status.Unavailable, "the repository is unreachable")
	case m.chance(100):
		m.jump()
	case strings.Contains(action, "backup") && m.chance(5):
		m.endDrill()
	case m.chance(150):
		m.save()
	}
	return nil
}

func (m *retentionModel) jump() {
	const year = 365 * 24 * time.Hour
	by := []time.Duration{time.Hour, 24 * time.Hour, 8 * 24 * time.Hour, year, 80 * year}[m.rng.IntN(5)]
	if m.rng.IntN(2) == 0 {
		by = -by
	}
	if to := m.today() + int64(by); time.Duration(to-monday.UnixNano()).Abs() < 100*year {
		m.setToday(to)
	}
}

func (m *retentionModel) save() {
	b := m.backUpMetadata()
	m.saved, m.savedAs = &b, m.clone()
}

func (m *retentionModel) administer() {
	r := state.Protections(m.kv, "p")
	switch {
	case m.chance(8):
		m.jump()
	case m.chance(60):
		m.elect()
	case m.chance(70):
		keep, keepBackups := m.randomKeep(), m.randomKeep()
		m.change(func(p *pb.ProtectionPolicy) { p.Keep, p.KeepBackups = keep, keepBackups })
		m.retentions[len(m.retentions)-1].until = m.clock
		m.retentions = append(m.retentions, retentionUntil{keep, keepBackups, 1 << 62})
	case len(r) > 0 && m.chance(15):
		_, _ = m.try(&pb.Command{Op: &pb.Command_RequestRun{RequestRun: &pb.RequestRun{Policy: "p", Subjects: []*pb.PolicySubject{r[0].Subject}}}}) // refused while paused
	case len(r) > 0 && r[0].Run.Task != 0 && m.chance(10):
		m.do(&pb.Command{Op: &pb.Command_CancelTask{CancelTask: &pb.CancelTask{Id: r[0].Run.Task}}})
	case len(m.knowledge.backups) > 0 && m.chance(25):
		recent := m.knowledge.backups[max(0, len(m.knowledge.backups)-5):]
		delete(m.policyRig.backups, recent[m.rng.IntN(len(recent))].name)
	case len(m.existing) > 0 && m.chance(15):
		m.touchSnapshot(m.existing[m.rng.IntN(len(m.existing))])
	case m.chance(100):
		m.locked = !m.locked
	case m.chance(60):
		m.save()
	case m.saved != nil && m.chance(100):
		m.restoreMetadata(*m.saved)
		m.knowledge, m.existing, m.held = m.savedAs.clone(), m.policyRig.snapshots("v"), ""
		m.checkNothingResumes()
	case state.TasksPaused(m.kv) && m.chance(3):
		m.do(&pb.Command{Op: &pb.Command_ResumeTasks{ResumeTasks: &pb.ResumeTasks{}}})
	case m.chance(400):
		m.do(&pb.Command{Op: &pb.Command_DeletePolicy{DeletePolicy: &pb.DeletePolicy{Name: "p"}}})
		m.createPolicy()
	}
}

func (m *retentionModel) checkNothingResumes() {
	for _, t := range state.Tasks(m.kv) {
		if !state.TaskEnded(t) {
			m.t.Fatalf("task %d would resume, although it may have finished after the backup", t.Id)
		}
	}
}

// touchSnapshot deletes a snapshot as a user, or moves the user's hold to it.
func (m *retentionModel) touchSnapshot(name string) {
	if m.rng.IntN(2) == 0 {
		_, _ = m.try(&pb.Command{Op: &pb.Command_DeleteSnapshot{DeleteSnapshot: &pb.DeleteSnapshot{Volume: "v", Name: name}}}) // refused if it is held
		m.existing = m.policyRig.snapshots("v")
		return
	}
	m.release()
	m.do(&pb.Command{Op: &pb.Command_UpdateSnapshot{UpdateSnapshot: &pb.UpdateSnapshot{Volume: "v", Name: name, Hold: "user"}}})
	m.held = name
}

func (m *retentionModel) release() {
	for _, name := range m.policyRig.snapshots("v") {
		m.do(&pb.Command{Op: &pb.Command_UpdateSnapshot{UpdateSnapshot: &pb.UpdateSnapshot{Volume: "v", Name: name, Release: "user"}}})
	}
	m.held = ""
}

// drilled returns the point that a drill is restoring, or "".
func (m *retentionModel) drilled() string {
	var args policy.Drill
	if t := state.Drilling(m.kv); t == nil || json.Unmarshal(t.Arguments, &args) != nil {
		return ""
	}
	return args.Volume + "@" + args.Point
}

func (m *retentionModel) endDrill() {
	for _, t := range m.running(policy.DrillKind) {
		name := m.drilled()
		at := slices.IndexFunc(m.knowledge.backups, func(k knownPoint) bool { return k.name == name })
		switch {
		case at < 0 || m.knowledge.backups[at].bad:
			m.t.Fatalf("the drill restores %s, which is not a good backup", name)
		case m.chance(4):
			for i := at; i < len(m.knowledge.backups); i++ {
				m.knowledge.backups[i].bad = true
			}
			for _, point := range state.Protections(m.kv, "p")[0].Backups.Points {
				m.builtOnBad[storedName(point)] = m.builtOnBad[storedName(point)] || !point.Complete
			}
			if m.needsFull = true; m.passed == name {
				m.passed = ""
			}
			m.end(t, status.Errorf(status.Corrupt, "the backup differs"))
		case m.policyRig.backups[name] == nil || m.chance(6):
			m.end(t, status.Errorf(status.IO, "the drill has failed"))
		default:
			m.passed = name
			m.end(t, nil)
		}
	}
}

func (m *retentionModel) checkBackup(name string, point *pb.RecoveryPoint) {
	if m.needsFull && !point.Full && !m.builtOnBad[name] {
		m.t.Fatalf("backup %s is incremental, although a drill has found a mismatch", name)
	}
}

// checkRecord learns the points that have become complete, and judges the snapshots that are gone.
func (m *retentionModel) checkRecord(r *pb.Protection) {
	before := m.existing
	m.existing = m.policyRig.snapshots("v")
	hasSnapshot := func(name string) bool { return slices.Contains(m.existing, strings.TrimPrefix(name, "v@")) }
	m.learn(&m.knowledge.snapshots, policy.Find(r.Snapshots, r.Sequence), false, hasSnapshot)
	if point := policy.Find(r.Backups, r.Sequence); point != nil {
		bad := m.builtOnBad[storedName(point)]
		if m.learn(&m.knowledge.backups, point, bad, m.hasBackup) && !bad {
			m.needsFull = false
		}
	}
	base := ""
	for _, k := range m.knowledge.backups {
		if !k.bad && m.hasBackup(k.name) {
			base = k.name
		}
	}
	for _, name := range before {
		if name = "v@" + name; hasSnapshot(name) {
			continue
		}
		// The base may be gone if it was not the base yet: a newer backup has been lost since.
		newest := base != "" && !slices.ContainsFunc(m.knowledge.backups, func(k knownPoint) bool { return k.clock > m.clockOf(base) })
		if name == "v@"+m.held || name == base && newest {
			m.t.Fatalf("snapshot %s was deleted, although it is held or the base of the next backup", name)
		}
		m.checkRemoval("snapshot", name, m.knowledge.snapshots, hasSnapshot, func(r retentionUntil) map[string]uint32 { return r.snapshots })
	}
}

func (m *retentionModel) clockOf(backup string) int64 {
	return m.knowledge.backups[slices.IndexFunc(m.knowledge.backups, func(k knownPoint) bool { return k.name == backup })].clock
}

func (m *retentionModel) hasBackup(name string) bool { return m.policyRig.backups[name] != nil }

// learn adds a point that has just become complete. No clock can fill a tier quickly.
func (m *retentionModel) learn(known *[]knownPoint, point *pb.RecoveryPoint, bad bool, exists func(string) bool) (isNew bool) {
	if !point.GetComplete() || slices.ContainsFunc(*known, func(k knownPoint) bool { return k.name == storedName(point) }) {
		return false
	}
	least := map[string]time.Duration{"hourly": 30 * time.Minute, "daily": 12 * time.Hour, "weekly": 84 * time.Hour, "yearly": 182 * 24 * time.Hour}
	for _, k := range *known {
		for _, tier := range point.Tiers {
			if apart := time.Duration(point.ClockNs - k.clock); !bad && !k.bad && exists(k.name) && slices.Contains(k.tiers, tier) && apart < least[tier] {
				m.t.Fatalf("%s and %s are both %s, but only %v apart", k.name, point.Name, tier, apart)
			}
		}
	}
	*known = append(*known, knownPoint{storedName(point), point.Tiers, point.ClockNs, bad})
	return true
}

func (m *retentionModel) checkExpiry(name string) {
	if !m.hasBackup(name) {
		return
	}
	if name == m.passed {
		m.t.Fatalf("backup %s expires, although it is the last that has passed a drill", name)
	}
	m.checkRemoval("backup", name, m.knowledge.backups, m.hasBackup, func(r retentionUntil) map[string]uint32 { return r.backups })
}

func (m *retentionModel) checkRemoval(kind, name string, known []knownPoint, exists func(string) bool, keep func(retentionUntil) map[string]uint32) {
	m.removed++
	at := slices.IndexFunc(known, func(k knownPoint) bool { return k.name == name })
	newer := slices.DeleteFunc(slices.Clone(known[at+1:]), func(k knownPoint) bool { return k.bad || !exists(k.name) })
	switch {
	case !m.own[name]:
		m.t.Fatalf("%s %s is removed, although this policy does not know it", kind, name)
	case name == m.drilled():
		m.t.Fatalf("%s %s is removed while a drill needs it", kind, name)
	case len(newer) == 0:
		m.t.Fatalf("%s %s is removed, although no newer one is good", kind, name)
	case at < 0: // its run never completed it
		return
	}
	for _, tier := range known[at].tiers {
		count := uint32(len(slices.DeleteFunc(slices.Clone(newer), func(k knownPoint) bool { return !slices.Contains(k.tiers, tier) })))
		for _, r := range m.retentions {
			if m.clock-r.until < int64(24*time.Hour) && count < keep(r)[tier] {
				m.t.Fatalf("%s %s is removed, although %s=%d and only %d newer ones exist", kind, name, tier, keep(r)[tier], count)
			}
		}
	}
}

// checkRecovery ends all faults. The policy must then catch up, and keep no more than it is told to.
func (m *retentionModel) checkRecovery() {
	m.faults, m.locked = false, false
	m.release()
	m.do(&pb.Command{Op: &pb.Command_ResumeTasks{ResumeTasks: &pb.ResumeTasks{}}})
	for end := m.clock + int64(50*time.Hour); m.clock < end; {
		m.step()
	}
	st := m.status("v")
	if st.SnapshotOverdue || st.BackupOverdue || st.DrillOverdue || st.Record.NeedsFull || st.Record.Run.Last.Failed || m.removed < 20 {
		m.t.Fatalf("after %d removals and two quiet days: %v", m.removed, st)
	}
	p := state.PolicyByName(m.kv, "p")
	for _, c := range []struct {
		points []*pb.RecoveryPoint
		keep   map[string]uint32
	}{{st.Record.Snapshots.Points, p.Keep}, {st.Record.Backups.Points, p.KeepBackups}} {
		most := uint32(3) // the newest, and those for the next backup and for drills
		for _, n := range c.keep {
			most += n
		}
		if good := slices.DeleteFunc(c.points, (*pb.RecoveryPoint).GetBad); uint32(len(good)) > most {
			m.t.Fatalf("%d points are left under the retention %v", len(good), c.keep)
		}
	}
}
