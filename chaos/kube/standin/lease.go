package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"net/http"
	"time"
)

type lease struct {
	Metadata fields `json:"metadata"`
	Spec     struct {
		Holder      string `json:"holderIdentity"`
		Seconds     int    `json:"leaseDurationSeconds"`
		Acquired    string `json:"acquireTime,omitempty"`
		Renewed     string `json:"renewTime,omitempty"`
		Transitions int    `json:"leaseTransitions"`
	} `json:"spec"`
}

// election elects a leader through a Lease. A lease expires when a candidate has seen no change in it for
// its duration. A leader that exits does not release it.
type election struct {
	api                        *api
	namespace, name, candidate string
	duration, deadline, period time.Duration

	seen   lease
	seenAt time.Time
}

var errTaken = errors.New("another candidate holds the lease")

// acquire returns once this candidate leads.
func (e *election) acquire(ctx context.Context) error {
	for {
		err := e.try(ctx)
		if err == nil {
			log.Printf("leading through the lease %s/%s", e.namespace, e.name)
			return nil
		} else if err != errTaken {
			log.Printf("leader election: %v", err)
		}
		if !sleep(ctx, e.period+rand.N(e.period*6/5)) {
			return context.Cause(ctx)
		}
	}
}

// hold renews the lease, and returns when that has failed for too long.
func (e *election) hold(ctx context.Context) error {
	for sleep(ctx, e.period) {
		limited, cancel := context.WithTimeout(ctx, e.deadline)
		err := e.try(limited)
		for err != nil && sleep(limited, e.period) {
			err = e.try(limited)
		}
		cancel()
		if err != nil {
			return fmt.Errorf("no longer the leader: %w", err)
		}
	}
	return context.Cause(ctx)
}

func (e *election) try(ctx context.Context) error {
	leases := "/apis/coordination.k8s.io/v1/namespaces/" + e.namespace + "/leases"
	path := leases + "/" + e.name
	if e.seen.Spec.Holder == e.candidate && e.valid() && e.write(ctx, http.MethodPut, path, e.seen) == nil {
		return nil
	}
	var current lease
	if err := e.api.call(ctx, http.MethodGet, path, nil, &current); errors.Is(err, errNotFound) {
		return e.write(ctx, http.MethodPost, leases, lease{Metadata: fields{"name": e.name}})
	} else if err != nil {
		return err
	}
	if current.Spec != e.seen.Spec {
		e.seen, e.seenAt = current, time.Now()
	}
	if holder := current.Spec.Holder; holder != e.candidate {
		if holder != "" && e.valid() {
			return errTaken
		}
		current.Spec.Transitions++
	}
	return e.write(ctx, http.MethodPut, path, current)
}

func (e *election) valid() bool {
	return time.Since(e.seenAt) < time.Duration(e.seen.Spec.Seconds)*time.Second
}

// write stores l with this candidate as its holder. The resource version in l prevents a lost update.
func (e *election) write(ctx context.Context, method, path string, l lease) error {
	l.Spec.Renewed = time.Now().UTC().Format("2006-01-02T15:04:05.000000Z")
	if l.Spec.Holder != e.candidate {
		l.Spec.Holder, l.Spec.Acquired = e.candidate, l.Spec.Renewed
	}
	l.Spec.Seconds = int(e.duration / time.Second)
	var stored lease
	if err := e.api.call(ctx, method, path, l, &stored); err != nil {
		return err
	}
	e.seen, e.seenAt = stored, time.Now()
	return nil
}
