// This file measures what a protection policy for many volumes costs.

package bench

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/internal/linux"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
)

// Targets of a policy.
const (
	policyIdleTarget = 2 // percent of one core between runs
	policyP99Target  = 2 // a guest's p99 latency during runs, as a multiple of that without them
)

const (
	policyName   = "bench"
	policyChange = 256 << 10       // written to each volume before its first run, and before its second
	policyCalm   = 5 * time.Second // for the work that follows writes to end
)

var policyGuest = job{name: "4k random read and write, depth 1", rw: "randrw", block: "4k", depth: 1}

// PolicyConfig configures RunPolicy. Rounds is the number of latency measurements with the policy and
// without it, and Each the length of one measurement of CPU time or latency.
type PolicyConfig struct {
	Config
	Volumes int           // (1000)
	Every   time.Duration // the policy's interval (1h)
	Watch   time.Duration // how long the policy runs without a pause and without the guest (Each)
	Backups bool          // each run also makes a backup
}

// PolicyResult is what `cairn bench policy -o json` prints.
type PolicyResult struct {
	Volumes      int     `json:"volumes"`
	EverySeconds float64 `json:"everySeconds"`
	Backups      bool    `json:"backups"`
	FirstSeconds float64 `json:"firstRunsSeconds"` // until every volume had its first recovery point

	// The window begins after the first runs.
	WindowSeconds float64 `json:"windowSeconds"`
	Scheduled     int     `json:"scheduledRuns"` // in the window, and checked
	Missed        uint64  `json:"missedRuns"`
	Failed        int     `json:"failedVolumes"`
	DelaySeconds  float64 `json:"longestDelaySeconds"` // of a snapshot, not counting pauses

	// CPU use of all hosts, workers and metadata nodes without the guest, in percent of one core.
	IdlePercent    float64 `json:"idlePercentWithoutPolicy"`
	BetweenPercent float64 `json:"idlePercentBetweenRuns"`
	RunningPercent float64 `json:"percentWithRuns"`

	// The guest's p99 latency in each measurement.
	P99PausedUs []float64 `json:"p99UsWhilePaused"`
	P99DuringUs []float64 `json:"p99UsDuringRuns"`
	RunsDuring  uint64    `json:"runsWhileMeasured"` // started during the measurements of P99DuringUs
	P99OwnUs    float64   `json:"p99UsWithOwnRun"`   // the measurement begins with a run of the guest's volume
}

// RunPolicy puts many attached volumes under one policy, while a guest works on one of them.
func RunPolicy(ctx context.Context, cfg PolicyConfig) error {
	if err := cfg.defaults("fio"); err != nil {
		return err
	}
	cfg.Volumes, cfg.Every, cfg.Watch = cmp.Or(cfg.Volumes, 1000), cmp.Or(cfg.Every, time.Hour), cmp.Or(cfg.Watch, cfg.Each)
	if cfg.Volumes < 1 || cfg.Rounds < 1 {
		return errors.New("--volumes and --rounds must be at least 1")
	}
	return cfg.within(ctx, func(dir string) (_ result, err error) {
		c, err := cluster.Start(ctx, cluster.Config{Bin: cfg.Bin, Dir: filepath.Join(dir, "c"), Args: []string{"--store-size", "256G"}})
		if err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, c.Close()) }()
		b := &policyBench{cfg: cfg, repo: filepath.Join(dir, "repo"), guest: &volumeSide{Cluster: c, name: "guest"}, checked: map[uint64]time.Time{},
			r: &PolicyResult{Volumes: cfg.Volumes, EverySeconds: cfg.Every.Seconds(), Backups: cfg.Backups}}
		for _, step := range []func(context.Context) error{b.prepare, b.firstRuns, b.measureCPU, b.measureGuest, b.sumUp, b.idleAgain} {
			if err := step(ctx); err != nil {
				return nil, err
			}
		}
		return b.r, nil
	})
}

type policyBench struct {
	cfg   PolicyConfig
	repo  string
	guest *volumeSide
	uris  []string // of the other volumes
	r     *PolicyResult

	began, resumed time.Time            // of the window, and the end of the last pause
	checked        map[uint64]time.Time // by volume, the scheduled time of the last run that was checked
}

// eachVolume calls f for every volume but the guest's, a few at a time.
func (b *policyBench) eachVolume(f func(i int) error) error {
	var errs [6]error
	var wg sync.WaitGroup
	for k := range errs {
		wg.Go(func() {
			for i := k; i < len(b.uris) && errs[k] == nil; i += len(errs) {
				errs[k] = f(i)
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs[:]...)
}

// change writes to every volume, so that the expiry of a snapshot has data to merge.
func (b *policyBench) change(ctx context.Context, offset int64) error {
	err := b.eachVolume(func(i int) error {
		dev, err := nbdclient.Dial(ctx, b.uris[i], nil)
		if err != nil {
			return err
		}
		_, err = dev.WriteAt(bytes.Repeat([]byte{byte(i) | 1}, policyChange), offset)
		return errors.Join(err, dev.Flush(), dev.Close())
	})
	return cmp.Or(err, linux.Sleep(ctx, policyCalm))
}

// prepare attaches the volumes on all hosts in turn, and gives each some data.
func (b *policyBench) prepare(ctx context.Context) (err error) {
	c := b.guest.Cluster
	b.cfg.talk("attaching %d volumes", b.cfg.Volumes)
	if err := c.CreateVolume(ctx, b.guest.name, b.cfg.SizeBytes, replicas); err != nil {
		return err
	}
	if b.guest.uri, err = c.Attach(ctx, b.guest.name, gatewayHost); err != nil {
		return err
	}
	if _, err := runFio(ctx, fill, b.guest, b.cfg.SizeBytes, 0); err != nil {
		return err
	}
	b.uris = make([]string, b.cfg.Volumes-1)
	var names []string
	for i := range b.uris {
		names = append(names, fmt.Sprint("v", i))
	}
	for some := range slices.Chunk(names, 100) {
		if _, err := c.Cairn(ctx, append([]string{"volume", "create", "--size", "64M", "--replicas", strconv.Itoa(replicas)}, some...)...); err != nil {
			return err
		}
	}
	err = b.eachVolume(func(i int) (err error) {
		b.uris[i], err = c.Attach(ctx, names[i], fmt.Sprint("host-", 1+i%3))
		return err
	})
	if err != nil {
		return err
	}
	if err := b.change(ctx, 0); err != nil {
		return err
	}
	b.cfg.talk("measuring the CPU use without a policy")
	b.r.IdlePercent, err = b.cpuPercent(ctx, b.cfg.Each)
	return err
}

// firstRuns creates the policy, whose first runs are all due at once. Later ones are spread over the
// interval.
func (b *policyBench) firstRuns(ctx context.Context) error {
	b.cfg.talk("waiting for the first run of every volume")
	set := []string{"protect", "set", policyName, "--all", "--every", b.cfg.Every.String(), "--keep", "last=1"} // so that every later run expires a snapshot
	if b.cfg.Backups {
		if _, err := b.guest.Cairn(ctx, "repo", "add", policyName, b.repo, "--hosts", "all", "--no-encrypt"); err != nil {
			return err
		}
		set = append(set, "--to", policyName, "--keep-backups", "last=1")
	}
	b.resumed = time.Now()
	if _, err := b.guest.Cairn(ctx, set...); err != nil {
		return err
	}
	if err := b.await(ctx, "the first run of every volume", func(n policyCounts) bool { return n.pending == 0 }); err != nil {
		return err
	}
	b.began = time.Now()
	b.r.FirstSeconds = b.began.Sub(b.resumed).Seconds()
	return b.change(ctx, policyChange)
}

// measureCPU pauses the policy for the time between runs, because with many volumes that time is too
// short to measure. The leader examines a paused policy's volumes just as often.
func (b *policyBench) measureCPU(ctx context.Context) (err error) {
	b.cfg.talk("watching the policy for %v", b.cfg.Watch)
	if b.r.RunningPercent, err = b.cpuPercent(ctx, b.cfg.Watch); err != nil {
		return err
	}
	if err := b.pause(ctx); err != nil {
		return err
	}
	b.cfg.talk("measuring the CPU use between runs")
	b.r.BetweenPercent, err = b.cpuPercent(ctx, b.cfg.Each)
	return err
}

// measureGuest begins with a paused policy.
func (b *policyBench) measureGuest(ctx context.Context) error {
	for round := range b.cfg.Rounds {
		b.cfg.talk("round %d of %d: the guest without runs, and with them", round+1, b.cfg.Rounds)
		if round > 0 {
			if err := b.pause(ctx); err != nil {
				return err
			}
		}
		paused, _, err := b.latency(ctx)
		if err != nil {
			return err
		}
		if err := b.resume(ctx); err != nil {
			return err
		}
		during, runs, err := b.latency(ctx)
		if err != nil {
			return err
		}
		b.r.P99PausedUs, b.r.P99DuringUs, b.r.RunsDuring = append(b.r.P99PausedUs, paused), append(b.r.P99DuringUs, during), b.r.RunsDuring+runs
	}
	b.cfg.talk("the guest during a run of its own volume")
	ran := make(chan error, 1)
	go func() {
		err := linux.Sleep(ctx, b.cfg.Each/10) // until the guest is at work
		if err == nil {
			_, err = b.guest.Cairn(ctx, "protect", "run", policyName, b.guest.name)
		}
		ran <- err
	}()
	own, _, err := b.latency(ctx)
	b.r.P99OwnUs = own
	return errors.Join(err, <-ran)
}

// idleAgain removes the policy and keeps the lower CPU use without one. Work left over from the
// set-up would otherwise hide the policy's cost.
func (b *policyBench) idleAgain(ctx context.Context) error {
	b.cfg.talk("measuring the CPU use without a policy again")
	_, err := b.guest.Cairn(ctx, "protect", "rm", policyName)
	if err = cmp.Or(err, linux.Sleep(ctx, policyCalm)); err != nil {
		return err
	}
	idle, err := b.cpuPercent(ctx, b.cfg.Each)
	b.r.IdlePercent = min(b.r.IdlePercent, idle)
	return err
}

// latency measures the guest once, and counts the runs that start meanwhile.
func (b *policyBench) latency(ctx context.Context) (p99 float64, runs uint64, err error) {
	before, err := b.counts(ctx)
	if err != nil {
		return 0, 0, err
	}
	s, err := runFio(ctx, policyGuest, b.guest, b.cfg.SizeBytes, b.cfg.Each)
	if err != nil {
		return 0, 0, err
	}
	after, err := b.counts(ctx)
	return s.P99Us, after.runs - before.runs, err
}

// cpuPercent returns the cluster's CPU use during the next d, in percent of one core.
func (b *policyBench) cpuPercent(ctx context.Context, d time.Duration) (float64, error) {
	pids, err := b.guest.Pids()
	if err != nil {
		return 0, err
	}
	before, err := cpuWithWorkers(pids)
	if err = cmp.Or(err, linux.Sleep(ctx, d)); err != nil {
		return 0, err
	}
	after, err := cpuWithWorkers(pids)
	return 100 * float64(after-before) / float64(d), err
}

// cpuWithWorkers adds to cpuOf the time of the processes' other children, whether they have ended or not.
func cpuWithWorkers(pids []int) (time.Duration, error) {
	const parentField, reapedFields, tick = 1, 13, 10 * time.Millisecond // of /proc/PID/stat, after the name
	sum, err := machines.CPUTime(pids)
	files, _ := filepath.Glob("/proc/[0-9]*/stat") // the pattern is valid
	for _, file := range files {
		stat, _ := os.ReadFile(file) // the process may have ended
		fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
		if len(fields) < reapedFields+2 {
			continue
		}
		number := func(text string) int {
			n, _ := strconv.Atoi(text) // the kernel has written it
			return n
		}
		if pid := number(filepath.Base(filepath.Dir(file))); slices.Contains(pids, pid) {
			sum += time.Duration(number(fields[reapedFields])+number(fields[reapedFields+1])) * tick
		} else if slices.Contains(pids, number(fields[parentField])) {
			used, _ := machines.CPUTime([]int{pid}) // as above
			sum += used
		}
	}
	return sum, err
}

func (r *PolicyResult) table() string {
	more, paused := r.BetweenPercent-r.IdlePercent, median(r.P99PausedUs)
	ratio := median(r.P99DuringUs) / paused
	what := map[bool]string{false: "snapshots", true: "snapshots and backups"}[r.Backups]
	return fmt.Sprintf(`%s of %d volumes every %g s; all had their first after %.0f s
  runs                      %d scheduled in %.0f s, %d missed, %d volumes failing      target none missed: %s
  longest delay             %.0f s
  CPU between runs          %.2f %% of a core more (%.2f %% to %.2f %%)      target < %d %%: %s
  CPU including runs        %.2f %% of a core more
  guest's p99, median       %.2f × (%.0f µs to %.0f µs, during %d runs)      target ≤ %d ×: %s
  guest's p99, each round   %.0f µs paused, %.0f µs with runs
  with a run of its volume  %.2f × (%.0f µs)
`, what, r.Volumes, r.EverySeconds, r.FirstSeconds,
		r.Scheduled, r.WindowSeconds, r.Missed, r.Failed, met(r.Missed == 0 && r.Failed == 0 && r.Scheduled > 0), r.DelaySeconds,
		more, r.IdlePercent, r.BetweenPercent, policyIdleTarget, met(more < policyIdleTarget), r.RunningPercent-r.IdlePercent,
		ratio, paused, median(r.P99DuringUs), r.RunsDuring, policyP99Target, met(ratio <= policyP99Target && r.RunsDuring > 0),
		r.P99PausedUs, r.P99DuringUs, r.P99OwnUs/paused, r.P99OwnUs)
}
