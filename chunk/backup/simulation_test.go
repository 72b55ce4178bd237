// This file simulates backups, restores, expiry and sweeps that share a repository. The processes are
// coroutines, and a seed decides whose request the storage serves next, and what goes wrong.

package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	day     = 24 * time.Hour
	simLock = 30 * day
)

// snapshot is a volume whose pieces are zeros after their first byte.
type snapshot map[uint64]byte

func (s snapshot) ReadAt(p []byte, off int64) (int, error) {
	clear(p)
	p[0] = s[uint64(off)]
	return len(p), nil
}

func (s snapshot) WriteAt(p []byte, off int64) (int, error) {
	s[uint64(off)] = p[0]
	return len(p), nil
}

// simTask is a backup, as its cluster knows it.
type simTask struct {
	Index
	data     snapshot
	ended    bool
	reported *Index    // the backup, once the current attempt has succeeded
	at       time.Time // of that report
	expiring bool
}

type process struct {
	name        string
	resume      func() (struct{}, bool)
	next        string // its next request
	steps       int
	frozenUntil int
	killed      bool
	unlucky     bool // one of its requests has failed
}

type world struct {
	t        *testing.T
	seed     uint64
	rng      *rand.Rand
	storage  *storage
	identity Identity
	skew     time.Duration // of the cluster's clock
	faults   bool
	attacked bool
	large    bool // one volume has several pieces and chunks

	processes []*process
	tasks     []*simTask
	restoring map[uint64]bool
	steps     int
	turn      int
	interrupt bool // the running process ends its turn
	trace     []string
	pieces    map[string]byte // the first byte of each piece that was read
	reached   map[string]int  // how often something of interest happened
}

func newWorld(t *testing.T, seed uint64, reached map[string]int) *world {
	w := &world{t: t, seed: seed, rng: rand.New(rand.NewPCG(seed, 3)), large: seed%5 == 0, restoring: map[uint64]bool{}, pieces: map[string]byte{}, reached: reached}
	w.storage = &storage{versioning: seed%3 == 0, now: time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC), objects: map[string][]*storedVersion{}}
	var o InitOptions
	if seed%4 == 0 {
		o.Recovery = key{byte(seed)}.recovery()
	}
	r, err := Init(t.Context(), w.storage.direct(), o)
	if err == nil && w.storage.versioning {
		r.sim = w.simulation()
		err = r.SetLock(t.Context(), simLock)
	}
	w.must(err)
	w.identity = r.Identity()
	return w
}

func (w *world) simulation() *simulation {
	return &simulation{now: func() time.Time { return w.storage.now.Add(w.skew) }, random: func() string {
		name := make([]byte, 26)
		for i := range name {
			name[i] = 'A' + byte(w.rng.IntN(26))
		}
		return string(name)
	}}
}

func (w *world) open(c *client) (*Repo, error) {
	r, err := OpenKnown(w.t.Context(), c, w.identity)
	if err == nil {
		r.sim = w.simulation()
	}
	return r, err
}

func (w *world) note(format string, args ...any) {
	w.trace = append(w.trace, fmt.Sprintf(format, args...))
}

// failure ends a run from within any coroutine.
type failure string

func (w *world) fail(format string, args ...any) { panic(failure(fmt.Sprintf(format, args...))) }

func (w *world) must(err error) {
	if err != nil {
		w.fail("%v", err)
	}
}

// report turns a failure into that of the test.
func (w *world) report() {
	p := recover()
	if f, ok := p.(failure); ok {
		if testing.Verbose() {
			w.t.Log(strings.Join(w.trace, "\n"))
		}
		w.t.Fatalf("seed %d, step %d: %s\nreplay it with CAIRN_BACKUP_SEED=%[1]d go test -v -run '^%[4]s$' ./chunk/backup", w.seed, w.steps, f, w.t.Name())
	} else if p != nil {
		panic(p)
	}
}

var errNetwork = outside(Unreachable, status.Errorf(status.Unavailable, "the request or its answer was lost"))

// start starts a process, which stops before each request.
func (w *world) start(name string, run func(p *process, r *Repo) error) *process {
	p := &process{name: fmt.Sprintf("%s#%d", name, len(w.trace))}
	w.note("%s starts", p.name)
	p.resume, _ = iter.Pull(func(yield func(struct{}) bool) {
		r, err := w.open(&client{w.storage, func(what, name string, do func() error) error {
			if p.next = what + " " + name; !p.killed {
				yield(struct{}{})
			}
			return w.serve(p, what, name, do)
		}})
		if err == nil {
			err = run(p, r)
		}
		w.note("%s ends: %v", p.name, err)
	})
	w.processes = append(w.processes, p)
	return p
}

func (w *world) serve(p *process, what, name string, do func() error) error {
	if p.killed {
		return errDead
	}
	w.steps++
	p.steps++
	w.storage.now = w.storage.now.Add(time.Duration(w.rng.IntN(3)) * time.Second)
	lost := w.faults && w.rng.IntN(300) == 0
	if p.unlucky = p.unlucky || lost; lost && w.rng.IntN(2) == 0 {
		return errNetwork
	}
	err := do()
	w.trace = append(w.trace, p.name+" "+what+" "+name)
	if what == "remove" || what == "put" && !strings.HasPrefix(name, dataDir) {
		w.check()
	}
	if lost {
		return errNetwork
	}
	return err
}

// run lets a process make up to n requests, and reports whether it has ended.
func (w *world) run(p *process, n int) (ended bool) {
	for range n {
		if _, more := p.resume(); !more {
			w.processes = slices.DeleteFunc(w.processes, func(q *process) bool { return q == p })
			return true
		}
		if w.interrupt {
			w.interrupt = false
			break
		}
	}
	return false
}

func (w *world) finish(p *process) {
	if !w.run(p, 100_000) {
		w.fail("%s does not end", p.name)
	}
}

func (w *world) kill(p *process) {
	w.note("%s is killed", p.name)
	p.killed, p.unlucky = true, true
	w.finish(p)
}

// newTask takes a snapshot. Pieces have few different contents, so that they often return.
func (w *world) newTask() *simTask {
	t := &simTask{Index: Index{Volume: "a", VolumeID: 1, SizeBytes: 512, Task: uint64(len(w.tasks) + 1), ClusterUUID: "c"}, data: snapshot{}}
	t.ID, t.CutUnixNs, t.Rewrite = fmt.Sprint(t.Task), int64(t.Task), w.rng.IntN(20) == 0
	offsets := []uint64{0}
	if w.rng.IntN(3) == 0 {
		t.Volume, t.VolumeID = "b", 2
		if w.large {
			t.SizeBytes, offsets = ChunkBytes+512, []uint64{0, PieceBytes, ChunkBytes}
		}
	}
	for _, off := range offsets {
		t.data[off] = byte(1 + w.rng.IntN(3))
	}
	w.tasks = append(w.tasks, t)
	return t
}

// attempt starts the next attempt of a task. The earlier ones may still be running.
func (w *world) attempt(t *simTask) *process {
	t.Attempt++
	x := t.Index
	return w.start(fmt.Sprintf("backup %s attempt %d", t.Name(), x.Attempt), func(_ *process, r *Repo) error {
		err := w.backUp(r, t, &x)
		if Outside(err) != "" && w.rng.IntN(2) == 0 {
			err = w.backUp(r, t, &x)
		}
		if current := !t.ended && t.Attempt == x.Attempt; current && err == nil {
			t.ended, t.reported, t.at = true, &x, w.storage.now
			w.reached[fmt.Sprint("backup by attempt ", min(x.Attempt, 2))]++
			w.check()
		} else if !current && status.Of(err) == status.Fenced {
			w.reached["stale attempt"]++
		}
		return err
	})
}

func (w *world) backUp(r *Repo, t *simTask, x *Index) error {
	ctx := w.t.Context()
	older, err := r.Backups(ctx, t.Volume)
	if err != nil {
		return err
	}
	var base *Index
	was, dirty := snapshot{}, Dirty{}
	x.Base = ""
	for _, y := range older {
		if y.Task < x.Task && x.Task%4 != 0 {
			base, x.Base, was = y, y.ID, w.tasks[y.Task-1].data
		}
	}
	for off, v := range t.data {
		if was[off] != v {
			dirty.Add(off, 1)
		}
	}
	if err := r.Begin(ctx, x); err != nil {
		return err
	}
	return r.Create(ctx, x, base, dirty, t.data, func(int64) {})
}

func (w *world) cancel(t *simTask) *process {
	t.ended = true
	x := t.Index
	return w.start("drop "+t.Name(), func(_ *process, r *Repo) error { return r.Drop(w.t.Context(), &x) })
}

func (w *world) expire(t *simTask) *process {
	t.expiring = true
	return w.start("expire "+t.Name(), func(_ *process, r *Repo) error { return r.Expire(w.t.Context(), t.Name()) })
}

// restore starts a task that must succeed once it has pinned its backup.
func (w *world) restore(t *simTask) *process {
	task := TaskID{"c", uint64(1_000_000 + len(w.trace))}
	w.restoring[task.ID] = true
	return w.start("restore "+t.Name(), func(p *process, r *Repo) error {
		defer delete(w.restoring, task.ID)
		ctx, got := w.t.Context(), snapshot{}
		x, err := r.Pin(ctx, t.Name(), task)
		if err != nil {
			return err
		}
		if w.faults && w.rng.IntN(2) == 0 { // it takes long
			p.frozenUntil = w.turn + 30
			w.interrupt = true
		}
		err = r.RestoreFrom(ctx, x, 0, got, func(int64) {}, func(uint64) error { return nil })
		if err != nil && !p.unlucky && !w.attacked || err == nil && fmt.Sprint(got) != fmt.Sprint(t.data) {
			w.fail("%s has restored %v instead of %v: %v", p.name, got, t.data, err)
		}
		if !w.listed(t) {
			w.reached["restore of an expired backup"]++
		}
		return errors.Join(err, r.Unpin(ctx, task))
	})
}

func (w *world) sweep() *process {
	return w.start("sweep", func(_ *process, r *Repo) error {
		polls := 0
		s, err := r.Sweep(w.t.Context(), SweepOptions{
			Ended: func(_ context.Context, id TaskID) (bool, error) {
				if id.ID > uint64(len(w.tasks)) {
					return !w.restoring[id.ID], nil
				}
				return w.tasks[id.ID-1].ended, nil
			},
			Waiting: func([]*Index) error {
				w.reached["waiting sweep"]++
				if polls++; polls > 10 {
					return errors.New("gave up")
				}
				return nil
			},
		})
		w.reached["freed object"] += s.Freed
		return err
	})
}

func (w *world) renew(t *simTask) *process {
	return w.start("renew "+t.Name(), func(_ *process, r *Repo) error {
		until, err := r.RenewLock(w.t.Context(), t.reported)
		if err == nil && r.Immutable() && until.Unix() > t.reported.LockedUntilUnix && !w.attacked {
			t.reported.LockedUntilUnix = until.Unix()
			w.reached["renewal"]++
			w.check()
		}
		return err
	})
}

// pick returns one of the newest tasks that ok accepts, or nil.
func (w *world) pick(ok func(*simTask) bool) *simTask {
	ts := slices.DeleteFunc(slices.Clone(w.tasks), func(t *simTask) bool { return !ok(t) })
	if len(ts) == 0 {
		return nil
	}
	return ts[len(ts)-1-w.rng.IntN(min(len(ts), 3))]
}

func unfinished(t *simTask) bool { return !t.ended }

func (w *world) listed(t *simTask) bool {
	if t.reported == nil {
		return false
	}
	r, err := w.open(w.storage.direct()) // after an attack, it may be gone
	if err == nil {
		_, err = r.Find(w.t.Context(), t.Name())
	}
	return err == nil
}

// event starts a process or moves a clock. It returns the process, or nil.
func (w *world) event() *process {
	on := func(ok func(*simTask) bool, do func(*simTask) *process) *process {
		if t := w.pick(ok); t != nil {
			return do(t)
		}
		return nil
	}
	switch n := w.rng.IntN(24); {
	case n < 4 && w.pick(unfinished) == nil || n == 0:
		return w.attempt(w.newTask())
	case n < 7:
		return on(unfinished, w.attempt)
	case n < 8:
		return on(unfinished, w.cancel)
	case n < 13:
		return on(w.listed, w.expire)
	case n < 15:
		return on(w.listed, w.restore)
	case n < 20:
		return w.sweep()
	case n < 21:
		return on(w.listed, w.renew)
	case n < 22 && w.skew == 0:
		w.skew = time.Duration(w.rng.IntN(21)-10) * 365 * day
	default:
		w.skew, w.storage.now = 0, w.storage.now.Add([]time.Duration{8 * day, 11 * day, 45 * day, 800 * day}[w.rng.IntN(4)])
	}
	w.note("the time is %v, and the cluster's clock is off by %v", w.storage.now, w.skew)
	return nil
}

// interleave runs events and processes in bursts, and freezes and kills processes.
func (w *world) interleave(turns int) {
	w.faults = true
	for turn := range turns {
		w.turn = turn
		awake := slices.DeleteFunc(slices.Clone(w.processes), func(p *process) bool { return p.frozenUntil > turn })
		if len(awake) == 0 || len(awake) < 4 && w.rng.IntN(4) == 0 {
			w.event()
			continue
		}
		p := awake[w.rng.IntN(len(awake))]
		if w.run(p, 1+w.rng.IntN([]int{4, 16, 64, 256}[w.rng.IntN(4)])) {
			continue
		}
		switch n := w.rng.IntN(30); {
		case n == 0:
			w.kill(p)
		case n < 9:
			p.frozenUntil = turn + w.rng.IntN(turns/3)
		}
	}
	w.faults = false
}

// converge wakes every process. Then all tasks must be able to finish, and sweeps to free everything.
func (w *world) converge() {
	w.skew = 0
	for len(w.processes) > 0 {
		w.finish(w.processes[w.rng.IntN(len(w.processes))])
	}
	if w.attacked {
		return
	}
	for _, t := range w.tasks {
		if !t.ended {
			if w.finish(w.attempt(t)); !t.ended {
				w.fail("backup %s cannot be completed: %s", t.Name(), w.trace[len(w.trace)-1])
			}
		}
	}
	w.storage.now = w.storage.now.Add(2 * simLock)
	for _, t := range w.tasks {
		w.finish(w.expire(t))
	}
	if w.finish(w.sweep()); len(w.storage.names(dataDir)) > 0 {
		w.fail("without backups, objects are left: %s", w.trace[len(w.trace)-1])
	}
}

func (w *world) attack() {
	w.note("everything is attacked")
	w.attacked = true
	w.storage.now = w.storage.now.Add(time.Second)
	w.storage.attack(w.rng.IntN)
	w.check()
}

// forSeeds runs a test for the seed in CAIRN_BACKUP_SEED, or for seeds 1 to n.
func forSeeds(t *testing.T, n uint64, run func(seed uint64)) (all bool) {
	only, _ := strconv.ParseUint(os.Getenv("CAIRN_BACKUP_SEED"), 10, 64)
	for seed := cmp.Or(only, 1); seed <= cmp.Or(only, n); seed++ {
		run(seed)
	}
	return only == 0
}

func simulate(t *testing.T, seed uint64, reached map[string]int) []string {
	w := newWorld(t, seed, reached)
	defer w.report()
	w.interleave(150)
	if w.storage.versioning && seed%2 == 1 && w.pick(w.isLocked) != nil {
		w.attack()
		w.interleave(100)
		w.attack()
	}
	w.converge()
	return w.trace
}

func simulateSeeds(t *testing.T, n uint64) {
	reached := map[string]int{}
	if !forSeeds(t, n, func(seed uint64) { simulate(t, seed, reached) }) {
		return
	}
	t.Log(reached)
	for _, what := range []string{"backup by attempt 1", "backup by attempt 2", "stale attempt", "restore of an expired backup", "waiting sweep", "freed object",
		"salted name", "renewal", "restore after an attack"} {
		if reached[what] == 0 {
			t.Errorf("no seed has a %s", what)
		}
	}
}

// Every listed backup equals its snapshot and has all its objects, a backup that was reported stays
// until it expires, and a locked one survives everything that the credentials can do.
func TestSimulatedRepository(t *testing.T) {
	seeds := uint64(45)
	if os.Getenv("CAIRN_SIM_PLANTED") != "" { // see TestPlanted in chaos/sim
		seeds = 400
	}
	simulateSeeds(t, seeds)
	if a, b := simulate(t, 12, map[string]int{}), simulate(t, 12, map[string]int{}); !slices.Equal(a, b) {
		t.Error("a seed has two different runs")
	}
}

func TestLongSimulatedRepository(t *testing.T) {
	testenv.Long(t)
	simulateSeeds(t, 3000)
}
