package vhost

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/virtio"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/status"
)

func offsets(ops []volume.Op) (out []uint64) {
	for _, op := range ops {
		out = append(out, op.Off/mib)
	}
	return out
}

// A new host process performs the unanswered requests again, in their order, and no others.
func TestReconnectResubmitsInOrder(t *testing.T) {
	r := start(t, virtio.Config{})
	r.vol.with(func() { r.vol.keep = true })
	for i, slot := range []int{9, 2, 7, 0, 5} {
		r.add(slot, virtio.Write, uint64(i)*mib, r.random(r.data(i*4*kib, 4*kib)))
	}
	ops, old := r.awaitKept(5), r.vol
	old.with(func() { old.kept = []*volume.Op{ops[0], ops[2], ops[4]} })
	old.perform(ops[3])
	old.perform(ops[1])
	r.answers(2)

	r.dev.Close()
	r.await("it disconnects", func() bool { return r.dev.Status().Connection == 0 })
	r.add(1, virtio.Write, 5*mib, r.random(r.data(5*4*kib, 4*kib)))
	r.reattach()
	r.connect()
	r.answers(4) // fails for an answer that comes twice
	if got := offsets(r.vol.submitted()); !slices.Equal(got, []uint64{0, 2, 4, 5}) {
		t.Errorf("the new volume got the writes %v", got)
	}
	for i := range 6 {
		if !bytes.Equal(r.vol.data[i*mib:][:4*kib], r.mem(r.data(i*4*kib, 4*kib))) {
			t.Errorf("write %d is lost", i)
		}
	}
}

// After a lost connection, the old operations neither touch the guest's memory nor run together with
// their second attempts.
func TestReconnectWaitsForOldOperations(t *testing.T) {
	r := start(t, virtio.Config{})
	r.vol.with(func() { r.vol.data[0], r.vol.keep = 1, true })
	r.add(0, virtio.Read, 0, r.data(0, 512))
	r.awaitKept(1)
	must(t, r.m.Disconnect())
	r.await("it disconnects", func() bool { return r.dev.Status().Connection == 0 })
	if n := r.srv.Stats("v").InFlightBytes; n != 512 {
		t.Errorf("%d bytes are in flight", n)
	}
	r.vol.release()
	conn := r.accept()
	if r.noAnswer(); r.mem(r.data(0, 1))[0] != 0 || r.srv.Stats("v").InFlightBytes != 0 {
		t.Error("the read of a closed connection reached the guest, or is still in flight")
	}
	must(t, r.m.Connect(conn))
	if r.answers(1); r.mem(r.data(0, 1))[0] != 1 {
		t.Error("the read was not repeated")
	}
}

func TestReconnectUnderLoad(t *testing.T) {
	r := start(t, virtio.Config{Queues: 2})
	var over atomic.Bool
	failed := make(chan error)
	for queue := range r.m.Queues {
		go func() { failed <- r.load(queue, 0, func() bool { return !over.Load() }) }()
	}
	for range 30 {
		before := r.srv.Stats("v").Ops[0].Done
		r.await("the guest reads", func() bool { return r.srv.Stats("v").Ops[0].Done > before })
		old := r.dev
		old.Close()
		r.await("the device ends", func() bool { return isClosed(old.done) })
		must(t, r.m.Use(r.dial(nil)))
		must(t, r.m.Start())
	}
	over.Store(true)
	must(t, errors.Join(<-failed, <-failed))
}

// The record gives the same requests after a crash at any of the steps that answer one.
func TestInflightCrashPoints(t *testing.T) {
	for steps, want := range [][]uint16{{3, 1, 2}, {3, 1, 2}, {3, 2}, {3, 2}, {3, 2}} {
		mem, record := make([]byte, 3*pageBytes), make([]byte, recordBytes)
		le.PutUint16(mem[2*pageBytes+2:], 1<<16-1) // the used index wraps around
		open := func() (*ring, *inflight, []uint16) {
			r, err := newRing(table{{mem: mem}}, ringAddrs{avail: pageBytes, used: 2 * pageBytes}, 4, true)
			must(t, err)
			f := &inflight{record: record}
			heads, err := f.recover(r)
			must(t, err)
			return r, f, heads
		}
		r, f, _ := open()
		for _, head := range []uint16{3, 1, 2} {
			f.mark(head)
		}
		for _, step := range []func(){func() { r.answer(1, 1) }, func() { r.publish() }, func() { f.clear(1) }, func() { f.clearedTo(r.published) }}[:steps] {
			step()
		}
		if r, _, heads := open(); !slices.Equal(heads, want) || r.taken != 2 {
			t.Errorf("after %d steps: requests %v and next index %d; want %v and 2", steps, heads, r.taken, want)
		}
	}
}

func TestVolumeErrorsAreHeld(t *testing.T) {
	for _, kind := range []status.Kind{status.NoSpace, status.Fenced, status.IO} {
		r := start(t, virtio.Config{})
		r.vol.with(func() { r.vol.fail = kind })
		data := r.random(r.data(0, 4*kib))
		r.add(0, virtio.Write, 0, data)
		r.await("it stalls", func() bool { return r.dev.Status().Stalled })
		r.noAnswer()
		if st := r.dev.Status(); st.Stalls != 1 || !strings.Contains(st.Trouble, kind.String()) || r.srv.Failed() < 2 {
			t.Errorf("%v: %+v", kind, st)
		}
		r.reattach()
		if a := r.answers(1)[0]; a.Result != resultOK || !bytes.Equal(r.vol.data[:4*kib], r.mem(data)) {
			t.Errorf("%v: the write is lost: %+v", kind, a)
		}
		if st := r.dev.Status(); st.Stalled || st.Trouble != "" {
			t.Errorf("%v: after the recovery: %+v", kind, st)
		}
	}
}

func TestStopDrains(t *testing.T) {
	r := start(t, virtio.Config{})
	r.vol.with(func() { r.vol.keep = true })
	r.add(0, virtio.Write, 0, r.data(0, 5*mib))
	r.add(1, virtio.Flush, 0)
	r.awaitKept(2)
	stopped := make(chan []int)
	go func() { next, _ := r.m.Stop(); stopped <- next }()
	r.await("it drains", func() bool { return r.dev.Status().Draining })
	r.vol.release()
	next := <-stopped
	if got, err := r.q.Poll(); err != nil || len(got) != 2 || !slices.Equal(next, []int{2}) || !r.dev.Status().Drained {
		t.Errorf("stopped at %v with the answers %v, %v: %+v", next, got, err, r.dev.Status())
	}
}

// A held request does not block QEMU, but it keeps the guest on this host, and survives a pause.
func TestStopLeavesHeldRequests(t *testing.T) {
	r := start(t, virtio.Config{})
	r.vol.with(func() { r.vol.fail = status.NoSpace })
	r.add(0, virtio.Write, 0, r.data(0, 512))
	r.await("it stalls", func() bool { return r.dev.Status().Stalled })
	_, err := r.m.Stop()
	must(t, err)
	if r.noAnswer(); r.dev.Status().Drained {
		t.Error("a device with an unanswered request counts as drained")
	}
	r.vol.with(func() { r.vol.fail = status.OK })
	must(t, r.m.Start())
	r.answers(1)
	if _, err := r.m.Stop(); err != nil || !r.dev.Status().Drained {
		t.Errorf("%+v, %v", r.dev.Status(), err)
	}
}

// A held request is not retried while its queue waits for another one to stop.
func TestStopEndsRetries(t *testing.T) {
	r := start(t, virtio.Config{})
	r.vol.with(func() { r.vol.keep = true })
	r.add(0, virtio.Write, 0, r.data(0, 512))
	r.add(1, virtio.Write, 4096, r.data(0, 512))
	ops := r.awaitKept(2)
	stopped := make(chan error)
	go func() { _, err := r.m.Stop(); stopped <- err }()
	r.await("it drains", func() bool { return r.dev.Status().Draining })
	r.vol.with(func() { r.vol.fail, r.vol.kept = status.NoSpace, nil })
	r.vol.perform(ops[0])
	time.Sleep(10 * requestBackoff.First)
	r.vol.with(func() {
		if len(r.vol.kept) > 0 {
			t.Error("the request was submitted again")
		}
	})
	r.vol.perform(ops[1])
	r.vol.release()
	must(t, <-stopped)
}

// The log has every page that the device changes, and no page that it only reads.
func TestDirtyLog(t *testing.T) {
	r := start(t, virtio.Config{Queues: 2})
	r.q = r.m.Queues[1]
	r.ok(virtio.Write, 0, r.random(r.data(0, 4*mib)))
	r.vol.with(func() { r.vol.data[8*kib] = 1 }) // one page receives only this byte, so it must not be zero
	r.vol.with(func() { r.vol.keep = true })
	r.add(0, virtio.Read, 0, r.data(4*mib-6000, 8*kib), r.data(5*mib+4095, 512), r.data(6*mib, 3*512)) // was submitted before the log
	r.awaitKept(1)
	log, err := r.m.Log()
	must(t, err)
	r.q.Add(1, virtio.Request{Type: virtio.GetID, Data: []virtio.Range{r.data(7*mib, serialBytes)}})
	r.q.Add(2, virtio.Request{Type: virtio.Write, Offset: 8 * mib, Data: []virtio.Range{r.data(0, mib)}})
	before := bytes.Clone(r.m.Memory)
	must(t, r.q.Kick())
	r.awaitKept(2)
	r.vol.release()
	_, err = r.m.Stop()
	must(t, err)
	changed, availPage := 0, r.m.Data/2/pageBytes+1 // the guest has written that one
	for page := range len(before) / pageBytes {
		differs := !bytes.Equal(before[page*pageBytes:][:pageBytes], r.m.Memory[page*pageBytes:][:pageBytes]) && page != availPage
		if marked := log[page/8]>>(page%8)&1 != 0; differs && !marked || marked && !differs && page >= r.m.Data/pageBytes {
			t.Errorf("page %d: changed %v, marked %v", page, differs, marked)
		}
		if differs {
			changed++
		}
	}
	if changed != 9 { // 6 of the read, the serial, the results and the used ring
		t.Errorf("%d pages have changed", changed)
	}
}

func TestResized(t *testing.T) {
	r := start(t, virtio.Config{})
	check := func(when string, changes int, size uint64) {
		t.Helper()
		n, err := r.m.ConfigChanges()
		got, serr := r.m.SizeBytes()
		if must(t, errors.Join(err, serr)); n != changes || got != size {
			t.Errorf("%s: %d changes and %d bytes, want %d and %d", when, n, got, changes, size)
		}
	}
	grow := func() {
		r.vol.with(func() { r.vol.data = append(r.vol.data, make([]byte, mib)...) })
		must(t, r.dev.Resized())
	}
	check("after connecting", 1, 16*mib) // it may have grown while no host process ran
	must(t, r.dev.Resized())
	check("without growth", 0, 16*mib)
	grow()
	check("after growth", 1, 17*mib)
	r.ok(virtio.Write, 16*mib, r.data(0, mib))

	_, err := r.m.Stop()
	must(t, err)
	grow()
	_, err = r.m.ConfigChanges() // a stopped QEMU ignores it
	must(t, errors.Join(err, r.m.Start()))
	check("after growth while stopped", 1, 18*mib)
}

// A front end that has missed the disconnect stops and starts the device without a handshake.
func TestSilentFrontEnd(t *testing.T) {
	t.Parallel()
	r := start(t, virtio.Config{})
	r.ok(virtio.Flush, 0)
	old := r.dev
	old.Close()
	r.await("the device ends", func() bool { return isClosed(old.done) })
	r.add(0, virtio.Flush, 0)
	silent := make(chan struct{})
	conn := r.dial(func() { close(silent) })
	must(t, r.m.Use(conn))
	must(t, send(conn, encode(setVringCall, 0, words(0)), r.q.Call)) // the guest has unmasked an interrupt
	r.await("the silence is reported", func() bool { return isClosed(silent) })
	if next, err := r.m.Stop(); err != nil || next[0] != -1 || r.dev.Status().Drained {
		t.Errorf("a virtqueue that has not run stops at %v, %v: %+v", next, err, r.dev.Status())
	}
	must(t, r.m.Start())
	r.answers(1)
	if err := r.dev.Resized(); !errors.Is(err, status.Unsupported) || !r.dev.Status().NoResize {
		t.Errorf("a resize without a channel: %v", err)
	}
}
