// This file measures what clients notice of one disk that hangs or syncs slowly.

package outage

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/together"
)

const (
	hangAfter = time.Second     // of undisturbed requests
	hungFor   = 6 * time.Second // a pause of this length means that a request has waited for the disk

	slowSync   = "sync slow 250ms"
	slowFor    = 15 * time.Second // before the commit rate is measured
	rateWindow = 3 * time.Second
)

var (
	committer = client{commit, 10 * time.Millisecond}
	hangsAll  = []string{"any hangs"}
)

// hungWorkloads meet a hung disk in turn. The occasional requests beside the commits are those that a hung
// store can still answer from memory.
var hungWorkloads = []struct {
	name    string
	clients []client // none: the verified load
	rules   []string
}{
	{"commits and 3 writes a second", []client{committer, {write, time.Second / 3}}, hangsAll},
	{"commits and 5 cached reads a second", []client{committer, {reread, time.Second / 5}}, []string{"write hangs", "sync hangs"}},
	{"commits", []client{committer}, hangsAll},
	{"reads", []client{{read, time.Millisecond}}, hangsAll},
	{"1 MiB writes without a flush", []client{{stream, 50 * time.Millisecond}}, hangsAll},
	{"the verified load", nil, hangsAll},
}

// sickHost alternates between the gateway's own disk and a remote one.
func (l *lab) sickHost(round int) string {
	if round%2 == 0 {
		return gateway
	}
	return l.victim(round / 2)
}

// guestVolume creates a volume with three replicas whose clients' blocks are written.
func (l *lab) guestVolume(ctx context.Context) (load *check.Load, uri string, err error) {
	if load, uri, err = l.volume(ctx, volumeName, 3, steady()); err != nil {
		return nil, "", err
	}
	return load, uri, writeContent(ctx, uri, guestBytes)
}

// forgive attaches the volume again, and waits until all stores and replicas are well. A gateway would
// otherwise remember the last round's fault, and keep that replica out for up to a minute.
func (l *lab) forgive(ctx context.Context) error {
	if err := l.Detach(ctx, volumeName); err != nil {
		return err
	}
	if err := l.awaitStores(ctx, len(l.hosts())); err != nil {
		return err
	}
	if _, err := l.Attach(ctx, volumeName, gateway); err != nil {
		return err
	}
	return l.settle(ctx, volumeName)
}

// awaitStores waits until the cluster has n stores, all of them ok.
func (l *lab) awaitStores(ctx context.Context, n int) error {
	ctx, cancel := context.WithTimeout(ctx, settleMaxFor)
	defer cancel()
	return l.WaitStores(ctx, n)
}

// withRules calls do while a host's disk has faults.
func (l *lab) withRules(host string, rules []string, do func() error) (err error) {
	for _, rule := range rules {
		undo, addErr := l.AddDiskRule(host, rule)
		if addErr != nil {
			return addErr
		}
		defer func() { err = errors.Join(err, undo()) }()
	}
	return do()
}

// hungDisk records the longest latency of each workload, from before a disk hangs until after it recovers.
func hungDisk(ctx context.Context, l *lab) error {
	load, uri, err := l.guestVolume(ctx)
	if err != nil {
		return err
	}
	for round := range l.rounds {
		if err := l.forgive(ctx); err != nil {
			return err
		}
		w, host := hungWorkloads[round/2%len(hungWorkloads)], l.sickHost(round)
		var longest time.Duration
		var failed error
		var clients sync.WaitGroup
		clients.Go(func() { longest, failed = l.longestOf(ctx, uri, w.clients, load, hangAfter+hungFor+hangAfter) })
		err := linux.Sleep(ctx, hangAfter)
		if err == nil {
			err = l.withRules(host, w.rules, func() error { return linux.Sleep(ctx, hungFor) })
		}
		if clients.Wait(); err != nil || failed != nil {
			return errors.Join(err, failed)
		}
		l.figures = append(l.figures, float64(longest.Microseconds())/1000)
		l.talk(round, "%v with %s, while the disk of %s hung", longest.Round(time.Millisecond), w.name, host)
	}
	return l.settle(ctx, volumeName)
}

// longestOf runs clients, or load if there are none, and returns the longest latency.
func (l *lab) longestOf(ctx context.Context, uri string, clients []client, load *check.Load, length time.Duration) (longest time.Duration, err error) {
	if clients == nil {
		from := load.History().NowNs()
		l.begin(ctx, load)
		err := errors.Join(linux.Sleep(ctx, length), l.stop())
		return load.History().Longest(from, load.History().NowNs()), err
	}
	var mu sync.Mutex
	err = together.Do(clients, func(c client) error {
		_, took, err := l.run(ctx, uri, c, length)
		mu.Lock()
		defer mu.Unlock()
		longest = max(longest, took)
		return err
	})
	return longest, err
}

// slowSyncs compares the commit rate some time after one disk's syncs became slow with that just before.
func slowSyncs(ctx context.Context, l *lab) error {
	_, uri, err := l.guestVolume(ctx)
	if err != nil {
		return err
	}
	for round := range l.rounds {
		if err := l.forgive(ctx); err != nil {
			return err
		}
		normal, err := l.commitRate(ctx, uri)
		if err != nil {
			return err
		}
		var slow rate
		err = l.withRules(l.sickHost(round), []string{slowSync}, func() (err error) {
			if _, _, err = l.run(ctx, uri, client{do: commit}, slowFor); err == nil {
				slow, err = l.commitRate(ctx, uri)
			}
			return err
		})
		if err != nil {
			return err
		}
		l.figures = append(l.figures, slow.perSecond()/normal.perSecond())
		l.talk(round, "%.0f commits a second with %v of CPU time each, and %.0f with %v while the disk of %s was slow",
			normal.perSecond(), normal.cpuEach(), slow.perSecond(), slow.cpuEach(), l.sickHost(round))
	}
	return l.forgive(ctx)
}

func (l *lab) commitRate(ctx context.Context, uri string) (rate, error) {
	began, err := l.now()
	if err != nil {
		return rate{}, err
	}
	n, _, err := l.run(ctx, uri, client{do: commit}, rateWindow)
	ended, nowErr := l.now()
	return rate{n, began, ended}, errors.Join(err, nowErr)
}

// A moment is a time, and the CPU time that the cluster's processes had used by then.
type moment struct {
	at  time.Time
	cpu time.Duration
}

func (l *lab) now() (moment, error) {
	pids, err := l.Pids()
	if err != nil {
		return moment{}, err
	}
	cpu, err := machines.CPUTime(pids)
	return moment{time.Now(), cpu}, err
}

// A rate is the work that the cluster did between two moments.
type rate struct {
	n        int64 // above 0
	from, to moment
}

func (r rate) perSecond() float64 { return float64(r.n) / r.to.at.Sub(r.from.at).Seconds() }

func (r rate) cpuEach() time.Duration {
	return ((r.to.cpu - r.from.cpu) / time.Duration(r.n)).Round(100 * time.Nanosecond)
}
