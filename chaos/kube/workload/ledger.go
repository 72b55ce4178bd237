package workload

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
)

// The events that a pod reports. Each is the first word of a line in its log.
const (
	started  = "started"
	verified = "verified"
	wrote    = "flushed"
	failed   = "failed"
	ioError  = "error"
)

type report struct {
	Name, Node string
	Run        string // random, for each container
	Number     int    // counts a container's reports, so that repeated ones are ignored
	Event      string
	Generation uint64
	Size       int64
	Error      string
}

func (r report) String() string {
	switch r.Event {
	case started:
		return r.Event
	case verified, wrote:
		return fmt.Sprintf("%s %d size %d", r.Event, r.Generation, r.Size)
	}
	return r.Event + " " + strings.ReplaceAll(r.Error, "\n", ": ")
}

// State sums up the reports under one name.
type State struct {
	Starts   int      // containers that started
	Verified int      // successful verifications: one for each writer, and for each path of a verifier
	Found    uint64   // the newest complete generation that the last verification found
	Flushed  uint64   // the newest generation that was reported as flushed
	Flushes  int      // flushes by the newest container
	Node     string   // of the newest container
	Size     int64    // of the file system or device, in bytes
	Failures []string // proof of wrong data
	IOErrors []string
}

type account struct {
	State
	newest string            // the run that started last
	runs   map[string]int    // the number of each run's last report
	limit  map[string]uint64 // for a replaced run, the generation that its successor found
}

// Ledger receives the pods' reports over HTTP. It runs outside the nodes, and so survives their crashes.
type Ledger struct {
	mu       sync.Mutex
	accounts map[string]*account
	changed  chan struct{}
}

// NewLedger returns an empty ledger.
func NewLedger() *Ledger {
	return &Ledger{accounts: map[string]*account{}, changed: make(chan struct{})}
}

func (l *Ledger) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	var r report
	if err := json.NewDecoder(http.MaxBytesReader(w, request.Body, 1<<16)).Decode(&r); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	fmt.Fprint(w, l.record(r))
}

func (l *Ledger) record(r report) (flushed uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	a := l.accounts[r.Name]
	if a == nil {
		a = &account{runs: map[string]int{}, limit: map[string]uint64{}}
		l.accounts[r.Name] = a
	}
	if r.Number > a.runs[r.Run] {
		a.runs[r.Run] = r.Number
		a.apply(r)
		close(l.changed)
		l.changed = make(chan struct{})
	}
	return a.Flushed
}

func (a *account) apply(r report) {
	switch r.Event {
	case started:
		a.Starts++
		a.newest, a.Node, a.Flushes = r.Run, r.Node, 0
	case verified:
		if r.Generation < a.Flushed && r.Run == a.newest {
			a.lost(a.Flushed, r.Generation)
		}
		a.Verified++
		a.Found, a.Size = r.Generation, r.Size
		for run := range a.runs {
			if _, set := a.limit[run]; !set && run != a.newest && r.Run == a.newest {
				a.limit[run] = r.Generation
			}
		}
	case wrote:
		// The report of a replaced writer may be late, but its flush may not.
		if found, replaced := a.limit[r.Run]; replaced && r.Generation > found {
			a.lost(r.Generation, found)
		}
		a.Flushed = max(a.Flushed, r.Generation)
		if r.Run == a.newest {
			a.Flushes++
			a.Size = r.Size
		}
	case failed:
		a.Failures = append(a.Failures, fmt.Sprintf("on node %q: %s", r.Node, r.Error))
	case ioError:
		a.IOErrors = append(a.IOErrors, fmt.Sprintf("on node %q: %s", r.Node, r.Error))
	}
}

func (a *account) lost(flushed, found uint64) {
	a.Failures = append(a.Failures, fmt.Sprintf("a replaced writer flushed generation %d, but its successor found only %d", flushed, found))
}

// State returns what was reported under a name so far.
func (l *Ledger) State(name string) State {
	s, _ := l.watch(name)
	return s
}

func (l *Ledger) watch(name string) (s State, changed <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if a := l.accounts[name]; a != nil {
		s = a.State
		s.Failures, s.IOErrors = slices.Clone(s.Failures), slices.Clone(s.IOErrors)
	}
	return s, l.changed
}

// Wait waits until done accepts the state of a name. It fails as soon as wrong data is reported.
func (l *Ledger) Wait(ctx context.Context, name string, done func(State) bool) (State, error) {
	for {
		s, changed := l.watch(name)
		if len(s.Failures) > 0 {
			return s, fmt.Errorf("%s has %w: %s", name, ErrData, strings.Join(s.Failures, "; "))
		}
		if done(s) {
			return s, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return s, fmt.Errorf("waiting for %s, which is at %+v: %w", name, s, context.Cause(ctx))
		}
	}
}
