package server

import (
	"runtime"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/wire"
)

// Reply.Took reports the time spent in the store, not in the network.
func TestRepliesReportStoreLatency(t *testing.T) {
	st := newHeldStore()
	_, addr, _ := start(t, Config{Stores: []Store{st}})
	r := connect(t, addr)
	r.send(hello())
	r.reply()
	before := time.Now()
	r.send(&wire.Request{Kind: wire.Read, ID: 5, Store: st.id, Count: 1})
	st.wait(t, 1)
	came := time.Now()
	for time.Since(came) < 3*time.Millisecond { // the store is at work
	}
	st.mu.Lock()
	answer := st.held[0]
	st.mu.Unlock()
	answer()
	rep := r.reply()
	if took := time.Duration(rep.Took) * time.Microsecond; rep.ID != 5 || took < 2*time.Millisecond || took > time.Since(before) {
		t.Errorf("the store took %v of %v", took, time.Since(before))
	}
	r.send(&wire.Request{Kind: wire.Ping, ID: 6})
	if rep := r.reply(); rep.Took != 0 {
		t.Errorf("a ping, which no store has seen, took %d µs", rep.Took)
	}
}

// The second request waits for the window. That time is the connection's, not its store's, and gateways
// judge the stores of a connection by the difference.
func TestWaitForAdmissionIsNotStoreLatency(t *testing.T) {
	st := newHeldStore()
	s, addr, _ := start(t, Config{Stores: []Store{st}, WindowBytes: 600})
	r := greeted(t, addr)
	r.send(&wire.Request{Kind: wire.Drop, ID: 1, Store: st.id}, &wire.Request{Kind: wire.Drop, ID: 2, Store: st.id})
	st.wait(t, 1)
	for !waitsIn("(*conn).waitAdmit") {
		runtime.Gosched()
	}
	waited := time.Since(s.start)
	st.answer()
	st.wait(t, 1)
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		c.mu.Lock()
		if got := c.slots[0]; got.id != 2 || got.at < waited {
			t.Errorf("request %d counts from %v, but was still waiting at %v", got.id, got.at, waited)
		}
		c.mu.Unlock()
	}
}
