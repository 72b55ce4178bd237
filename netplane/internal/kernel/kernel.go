// Package kernel reconciles the Linux kernel's addresses and routes in one network namespace with a
// netplane.Config.
//
// A Reconciler reads the kernel's state and makes changes over netlink. It does so again whenever
// something disappears: a link that goes down loses its routes and IPv6 addresses, and the kernel
// does not restore them when the link comes back. The package does not decide the desired state,
// creates no links, and never touches a route with another protocol number.
package kernel

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/netplane"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	// maxRounds limits the rounds of one pass. Each round finds the changes that the previous one
	// made possible: links and addresses, then routes, then a round that finds nothing to do.
	maxRounds = 4
	// retryAfter is the delay before a failed pass is retried, since no event may arrive to trigger
	// it.
	retryAfter = time.Second
	// auditEvery bounds how long a lost event goes unnoticed.
	auditEvery = 30 * time.Second
)

// Config configures a Reconciler.
type Config struct {
	NamespaceFD int          // network namespace descriptor, still owned by the caller; 0: the calling thread's namespace
	Log         *slog.Logger // nil: no log
	// Observe, if not nil, is called on the reconciler's goroutine after each pass that changed
	// something or found different problems than the previous pass.
	Observe func(Report)
}

// Report describes what a pass did and what it could not do.
type Report struct {
	Changes  []netplane.Change // the changes made, in order
	Problems []string          // what prevents the remaining changes
	Err      error             // a change that failed; it will be retried
}

// Reconciler keeps one namespace in the desired state until it is closed. Its methods may be called
// concurrently.
type Reconciler struct {
	cfg     Config
	handle  *handle
	watch   *watch
	applies chan applyRequest
	stop    chan struct{}
	done    chan struct{}
	close   sync.Once
	closed  error

	// Owned by the run goroutine.
	want    netplane.Config
	applied bool // want has been set
	memory  netplane.Memory

	mu   sync.Mutex
	last Report // result of the last pass; guarded by mu
}

type applyRequest struct {
	cfg   netplane.Config
	reply chan Report
}

// New starts a reconciler, which changes nothing until Apply is called.
func New(cfg Config) (*Reconciler, error) {
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	ns, err := openNamespace(cfg)
	if err != nil {
		return nil, err
	}
	h, err := openHandle(ns)
	if err != nil {
		return nil, errors.Join(err, ns.close())
	}
	w, err := startWatch(ns)
	if err != nil {
		h.nl.Close()
		return nil, errors.Join(err, ns.close())
	}
	r := &Reconciler{cfg: cfg, handle: h, watch: w, applies: make(chan applyRequest), stop: make(chan struct{}), done: make(chan struct{})}
	go r.run()
	return r, nil
}

// Apply sets the desired state, which the reconciler maintains from then on, and returns the report
// of the first pass. An invalid config changes nothing. The reconciler keeps trying even if the
// report has an Err or Problems.
func (r *Reconciler) Apply(want netplane.Config) (Report, error) {
	want, err := want.Normal()
	if err != nil {
		return Report{}, err
	}
	req := applyRequest{want, make(chan Report, 1)}
	select {
	case r.applies <- req:
		rep := <-req.reply
		return rep, rep.Err
	case <-r.done:
		return Report{}, status.Errorf(status.Shutdown, "the route reconciler is closed")
	}
}

// Status returns the report of the last pass, without its changes.
func (r *Reconciler) Status() Report {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.last
}

// State returns the kernel's current state, including foreign routes.
func (r *Reconciler) State() (netplane.State, error) {
	st, _, err := r.handle.state(nil)
	return st, err
}

// Close stops the reconciler but leaves the network configured, because the connections of other
// processes must outlive this one. To remove the configuration, apply an empty config first.
func (r *Reconciler) Close() error {
	r.close.Do(func() {
		close(r.stop)
		<-r.done
		werr := r.watch.close()
		r.handle.nl.Close()
		r.closed = errors.Join(werr, r.handle.ns.close())
	})
	return r.closed
}

func (r *Reconciler) run() {
	defer close(r.done)
	timer := time.NewTimer(auditEvery)
	defer timer.Stop()
	for {
		var reply chan Report
		select {
		case <-r.stop:
			return
		case req := <-r.applies:
			r.want, r.applied, reply = req.cfg, true, req.reply
			r.memory.Want(r.want)
			r.watch.setRoutes(r.want.Routes)
		case <-r.watch.kick:
		case <-timer.C:
		}
		rep := Report{}
		if r.applied {
			rep = r.pass()
			r.publish(rep)
		}
		if reply != nil {
			reply <- rep
		}
		wait := auditEvery
		if rep.Err != nil {
			wait = retryAfter
		}
		timer.Reset(wait)
	}
}

// pass reads the state and applies changes until none is left or a change fails.
func (r *Reconciler) pass() Report {
	var rep Report
	for range maxRounds {
		have, index, err := r.handle.state(netplane.Settings(r.want))
		if err != nil {
			rep.Err = err
			return rep
		}
		r.memory.Saw(have)
		changes, problems := netplane.Plan(r.want, &r.memory, have)
		rep.Problems = problems
		if len(changes) == 0 {
			return rep
		}
		var errs []error
		for _, c := range changes { // one failure must not keep other routes from being set
			if err := r.handle.apply(c, index); err != nil {
				errs = append(errs, err)
				continue
			}
			rep.Changes = append(rep.Changes, c)
		}
		if len(errs) > 0 {
			rep.Err = errors.Join(errs[:min(len(errs), maxErrs)]...)
			return rep
		}
	}
	rep.Err = status.Errorf(status.Unavailable, "the network configuration has not converged after %d rounds of changes: another program keeps reverting it", maxRounds)
	return rep
}

// maxErrs bounds the errors of one report.
const maxErrs = 8

// publish stores a report, and logs it and calls Observe if it contains anything new.
func (r *Reconciler) publish(rep Report) {
	r.mu.Lock()
	old := r.last
	r.last = Report{Problems: rep.Problems, Err: rep.Err}
	r.mu.Unlock()
	for _, c := range rep.Changes {
		r.cfg.Log.Info("storage network changed", "change", c.String())
	}
	news := !slices.Equal(old.Problems, rep.Problems) || fmt.Sprint(old.Err) != fmt.Sprint(rep.Err)
	if news {
		for _, p := range rep.Problems {
			r.cfg.Log.Warn("storage network incomplete", "problem", p)
		}
		if rep.Err != nil {
			r.cfg.Log.Error("cannot configure the storage network", "err", rep.Err)
		}
	}
	if r.cfg.Observe != nil && (news || len(rep.Changes) > 0) {
		r.cfg.Observe(rep)
	}
}
