// Package protection is the part of the simulator that covers backups. Two clusters run policies,
// drills and sweeps on one repository in a bucket in memory. Then single backups, restores, removals
// and sweeps race each other there, and the bucket's credentials are misused.
//
// It runs the production code of chunk/backup, meta/policy, meta/state and meta/leader. Processes are
// coroutines, and the seed decides whose request is served next and what goes wrong. Volumes are
// models without engines or stores, so that a run can cover weeks.
package protection

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
)

const (
	day     = 24 * time.Hour
	dataDir = "data/"
)

// Config describes a run.
type Config struct {
	Seed   uint64
	Rounds int  // of the policies under faults, about 25 minutes each; 0: no clusters
	Damage bool // it loses and damages objects, and is verified; it then has no Object Lock
	Vanish bool // its indexes vanish and return; it then has no Object Lock, and needs no Rounds
	// Note, unless it is nil, receives every event, with the time that has passed at the storage.
	Note func(at time.Duration, who, what, text string)
}

// Violation is a violated invariant.
type Violation struct {
	Invariant string // "backup" or "retention"
	Text      string
}

// Run runs one seed. It counts the situations of interest in reached, and returns nil if all
// invariants held.
func Run(cfg Config, reached map[string]int) *Violation {
	return play(cfg, reached, func(w *world) {
		if cfg.Rounds > 0 {
			w.runPolicies()
		}
		w.interleave(150)
		if w.immutable() && cfg.Seed%2 == 1 && w.pick(w.isLocked) != nil {
			w.attack()
			w.interleave(100)
			w.attack()
		}
		w.converge()
	})
}

// world is a repository and everything that uses it.
type world struct {
	cfg      Config
	ctx      context.Context
	rng      *rand.Rand
	storage  *backup.MemStorage
	identity backup.Identity
	lock     time.Duration // the period, if the repository is immutable
	skew     time.Duration // of the hosts' clocks
	faults   bool
	attacked bool
	large    bool // one volume has several pieces and chunks

	sites     []*site // while the policies run
	processes []*process
	tasks     []*backupTask
	byName    map[string]*backupTask
	restoring map[uint64]bool
	events    int
	turn      int
	interrupt bool  // the running process ends its turn
	lastError error // of the process that ended last

	changed  bool            // since the last check
	complete map[string]bool // the backups that the last check has listed
	pieces   map[string]byte // the first byte of each piece that was read
	decay
	absences
	reached   map[string]int
	violation *Violation
}

var firstDay = time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)

// play runs a script in a new world, up to the first violation.
func play(cfg Config, reached map[string]int, script func(*world)) (v *Violation) {
	w := &world{cfg: cfg, ctx: context.Background(), rng: rand.New(rand.NewPCG(cfg.Seed, 3)), large: cfg.Seed%5 == 0, lock: 30 * day,
		byName: map[string]*backupTask{}, restoring: map[uint64]bool{}, pieces: map[string]byte{}, reached: reached}
	if cfg.Rounds > 0 {
		w.lock = 6 * time.Hour // so that the retention meets both locks that last and locks that have ended
	}
	defer func() {
		if p := recover(); p != nil && p != any(w.violation) {
			panic(p)
		}
		for _, p := range w.processes {
			p.killed, p.unlucky = true, true
			p.stop()
		}
		v = w.violation
	}()
	w.decay = decay{harmed: map[string]bool{}, vouched: map[string]bool{}}
	w.givenUp = map[string]bool{}
	w.createRepository()
	script(w)
	return nil
}

func (w *world) immutable() bool { return w.cfg.Seed%3 == 0 && !w.cfg.Damage && !w.cfg.Vanish }

func (w *world) createRepository() {
	w.storage = backup.NewMemStorage(w.immutable(), firstDay)
	var r *backup.Repo
	var err error
	if w.cfg.Seed%4 == 0 {
		r, err = w.storage.InitEncrypted(w.ctx, [16]byte{byte(w.cfg.Seed)})
	} else {
		r, err = backup.Init(w.ctx, w.storage.Direct(), backup.InitOptions{})
	}
	w.must(err)
	_, err = r.Abandon(w.ctx, "") // so that the backups without an order are freed too
	if w.must(err); w.immutable() {
		r.Simulate(w.hostTime, w.randomName)
		w.must(r.SetLock(w.ctx, w.lock))
	}
	w.identity = r.Identity()
}

func (w *world) hostTime() time.Time { return w.storage.Time.Add(w.skew) }

func (w *world) randomName() string {
	name := make([]byte, 26)
	for i := range name {
		name[i] = 'A' + byte(w.rng.IntN(26))
	}
	return string(name)
}

func (w *world) open(b backup.Bucket) (*backup.Repo, error) {
	r, err := backup.OpenKnown(w.ctx, b, w.identity)
	if err == nil {
		r.Simulate(w.hostTime, w.randomName)
	}
	return r, err
}

// chance returns true with probability 1/n, as long as there are faults.
func (w *world) chance(n int) bool { return w.faults && w.rng.IntN(n) == 0 }

func (w *world) note(who, what, text string) {
	if w.events++; w.cfg.Note != nil && w.violation == nil {
		w.cfg.Note(w.storage.Time.Sub(firstDay), who, what, text)
	}
}

// violate ends the run from within any coroutine. It returns only to processes that are being unwound
// after an earlier violation.
func (w *world) violate(invariant, format string, args ...any) {
	if w.violation == nil {
		w.violation = &Violation{invariant, fmt.Sprintf(format, args...)}
		panic(w.violation)
	}
}

func (w *world) fail(format string, args ...any) { w.violate("backup", format, args...) }

func (w *world) must(err error) {
	if err != nil {
		w.fail("%v", err)
	}
}
