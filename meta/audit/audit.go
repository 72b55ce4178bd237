// Package audit writes and verifies tamper-evident audit logs of requests.
//
// A [Log] is a series of files with one JSON line per request, giving the caller, the request and
// its outcome. Each line includes the hash of the previous one. [Files.Check] verifies that chain,
// and [Compare] verifies it against the checkpoints in the cluster's event log. Every caller has a
// share of the log, so that none can push out the lines of another. Authorization is left to package
// meta/access.
package audit

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/internal/backlog"
	"github.com/cairnstore/cairn/netplane/keyring"
)

// File is the name of a daemon's audit log. GuardFile is that of a host's fencing agent, which is a
// separate process with the same directory.
const (
	File      = "audit.log"
	GuardFile = "guard-audit.log"
)

// Suffixes of the logs that are kept next to the main one, each with its own hash chain and space.
const (
	excessFile  = ".excess"  // changes beyond their caller's share
	refusedFile = ".refused" // callers without a valid credential
)

// Defaults and limits of Settings.
const (
	DefaultRetention = 90 * 24 * time.Hour
	DefaultMaxBytes  = 1 << 30
	MinMaxBytes      = 16 << 20
)

// Settings are what an administrator can configure. The zero value selects the defaults.
type Settings struct {
	Retention time.Duration // how long lines are kept
	MaxBytes  int64         // of all files together
	Forward   string        // where to send a copy of each line (see CheckForward); "": nowhere
}

// Config configures a Log.
type Config struct {
	Path string
	Settings
	Keys *keyring.Ring // verifies the client addresses that metadata nodes have signed; may be nil
	Log  *slog.Logger

	// For tests of this package.
	now  func() time.Time
	free func(dir string) int64
}

// Log is an open audit log. A nil Log discards all entries.
type Log struct {
	cfg      Config
	forward  *forwarder // nil if lines are not forwarded
	troubles *troubles
	stop     func() // ends the periodic work

	queue   backlog.Queue // requests take mu only through it
	dropped atomic.Int64  // lines that did not fit into queue, and are not yet counted as lost
	end     atomic.Value  // main.last, for heartbeats

	mu                    sync.Mutex // guards what follows; never held while a caller is slowed down
	main, excess, refused *chain
	known, strangers      *ledger
	closed                bool
}

// Open opens or creates an audit log.
func Open(cfg Config) (_ *Log, err error) {
	cfg.Retention, cfg.MaxBytes = cmp.Or(cfg.Retention, DefaultRetention), cmp.Or(cfg.MaxBytes, DefaultMaxBytes)
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	if cfg.now == nil {
		cfg.now = time.Now
	}
	if cfg.free == nil {
		cfg.free = freeBytes
	}
	l := &Log{cfg: cfg, troubles: &troubles{log: cfg.Log, now: cfg.now}}
	l.queue.Patience = diskPatience
	part := cfg.MaxBytes / 16
	l.main, l.excess, l.refused = l.newChain("", 11*part), l.newChain(excessFile, 4*part), l.newChain(refusedFile, part)
	l.refused.expendable = true
	l.known = newLedger(l.main, maxKnown, [classes]int64{Read: part / 4, Attempt: part / 4, Change: part})
	l.strangers = newLedger(l.refused, maxStrangers, [classes]int64{Attempt: part / 64})
	for _, c := range l.chains() {
		if err = c.resume(); err != nil {
			break
		}
	}
	if err == nil && cfg.Forward != "" {
		l.forward, err = startForwarder(cfg.Forward, l.troubles)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("cannot open the audit log: %w", err), l.closeChains())
	}
	l.flush()
	l.stop = every(flushEvery, l.flush)
	return l, nil
}

func (l *Log) chains() []*chain { return []*chain{l.main, l.excess, l.refused} }

// every calls f periodically, until stop is called.
func every(d time.Duration, f func()) (stop func()) {
	var wg sync.WaitGroup
	done := make(chan struct{})
	wg.Go(func() {
		tick := time.NewTicker(d)
		defer tick.Stop()
		for {
			select {
			case <-done:
				return
			case <-tick.C:
				f()
			}
		}
	})
	return sync.OnceFunc(func() {
		close(done)
		wg.Wait()
	})
}

// flushEvery is the interval at which counts are written and old files are removed.
const flushEvery = 5 * time.Minute

func (l *Log) flush() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.writeCounts()
	for _, c := range l.chains() {
		c.expire()
	}
}

func (l *Log) writeCounts() {
	l.known.flush()
	l.strangers.flush()
	if n := l.forward.takeDropped(); n > 0 {
		l.main.append(Entry{Ask: "forward audit lines", Outcome: fmt.Sprintf("%d lines were not sent to %s", n, l.cfg.Forward)}, Attempt)
	}
}

// Add appends an entry for a change. A write failure does not fail the request; Troubles reports it.
func (l *Log) Add(e Entry) { l.Record(Change, e) }

// Record records a request of a caller that has a valid credential, or needs none.
func (l *Log) Record(c Class, e Entry) {
	if l == nil {
		return
	}
	e = e.bounded()
	l.enqueue(c, func() {
		if c == Change {
			l.known.change(e, l.excess)
		} else {
			l.known.record(c, e)
		}
	})
}

// RecordStranger records a request of a caller without a valid credential.
func (l *Log) RecordStranger(e Entry) {
	if l == nil {
		return
	}
	e = e.bounded()
	l.enqueue(Attempt, func() { l.strangers.record(Attempt, e) })
}

// diskPatience is how long a request waits for one write. It is less than a client waits for a node.
const diskPatience = time.Second

// enqueue calls record with l.mu held. While the disk hangs, it keeps changes for later, and only counts the
// other lines, so that no caller can crowd the changes out with them.
func (l *Log) enqueue(c Class, record func()) {
	write := func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if !l.closed {
			l.main.lost += int(l.dropped.Swap(0))
			record()
		}
	}
	if c != Change && l.queue.Stuck() || !l.queue.Do(write) {
		l.dropped.Add(1)
	}
	if l.queue.Stuck() {
		l.troubles.set("stuck", stuckShown, "the disk of "+l.cfg.Path+" does not respond, so lines are late or lost", "check the kernel log and that disk")
	}
}

// Close writes the pending counts and closes the log.
func (l *Log) Close() error {
	if l == nil {
		return nil
	}
	l.stop()
	if drained := make(chan struct{}); l.queue.Do(func() { close(drained) }) {
		<-drained
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return nil
	}
	l.closed = true
	l.writeCounts()
	l.forward.close()
	return l.closeChains()
}

func (l *Log) closeChains() error {
	return errors.Join(l.main.close(), l.excess.close(), l.refused.close())
}
