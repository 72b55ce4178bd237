package kube

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"testing"

	"github.com/cairnstore/cairn/chaos/kube/workload"
)

// This file runs the pods that write and verify data.

// forTest returns the rig for a test, with an empty ledger.
func (r rig) forTest(t *testing.T) rig {
	r.t, r.ledger = t, workload.NewLedger()
	l, err := net.Listen("tcp", gateway+":0")
	r.check(err)
	server := &httptest.Server{Listener: l, Config: &http.Server{Handler: r.ledger}}
	server.Start()
	t.Cleanup(server.Close)
	r.ledgerURL = server.URL
	return r
}

// awaitState waits until done accepts a pod's reports. Wrong data and I/O errors fail the test.
func (r rig) awaitState(name string, done func(workload.State) bool) workload.State {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	s, err := r.ledger.Wait(ctx, name, func(s workload.State) bool { return len(s.IOErrors) > 0 || done(s) })
	r.check(err)
	if len(s.IOErrors) > 0 {
		r.t.Fatalf("%s had I/O errors: %q", name, s.IOErrors)
	}
	return s
}

// awaitRestart waits until a container that started after the given state has verified all flushed
// data, and writes.
func (r rig) awaitRestart(name string, before workload.State) workload.State {
	r.t.Helper()
	return r.awaitState(name, func(s workload.State) bool { return s.Starts > before.Starts && s.Flushes > 0 })
}

// awaitWrites waits until a writer has flushed a few more times.
func (r rig) awaitWrites(name string) workload.State {
	r.t.Helper()
	before := r.ledger.State(name)
	return r.awaitState(name, func(s workload.State) bool { return s.Flushed >= before.Flushed+3 })
}

// awaitUndisturbed checks that a writer's first container still writes.
func (r rig) awaitUndisturbed(name string) {
	r.t.Helper()
	if s := r.awaitWrites(name); s.Starts != 1 {
		r.t.Fatalf("%s has started %d times", name, s.Starts)
	}
}

// startWriter starts a pod that verifies all that earlier pods of its name have flushed, and
// returns when it writes.
func (r rig) startWriter(p pod) workload.State {
	r.t.Helper()
	before := r.ledger.State(p.name)
	r.apply(r.podManifest(p, "Always"))
	return r.awaitRestart(p.name, before)
}

// verify runs a pod which checks that each of its claims has a writer's data, of at least the given
// generation.
func (r rig) verify(p pod, writer string, generation uint64) workload.State {
	r.t.Helper()
	p.args = []string{"-verify", writer, "-generation", strconv.FormatUint(generation, 10)}
	r.apply(r.podManifest(p, "Never"))
	return r.awaitState(p.name, func(s workload.State) bool { return s.Verified == max(1, len(p.claims)) })
}
