package loop

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// patience only ends a test that hangs.
const patience = time.Minute

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func await[T any](t *testing.T, c <-chan T, what string) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(patience):
		t.Fatalf("still waiting for %s", what)
	}
	return v
}

// pair returns both ends of a connection. The first can move to a loop.
func pair(t *testing.T, network string) (served, peer net.Conn) {
	addr := "127.0.0.1:0"
	if network == "unix" {
		addr = filepath.Join(t.TempDir(), "s")
	}
	l, err := net.Listen(network, addr)
	must(t, err)
	peer, err = net.Dial(network, l.Addr().String())
	must(t, err)
	served, err = l.Accept()
	must(t, err, l.Close(), peer.SetDeadline(time.Now().Add(patience)))
	served = Wrap(served)
	t.Cleanup(func() { _, _ = served.Close(), peer.Close() })
	return served, peer
}

// serve runs reader for nc, and returns its result once it has started.
func serve(t *testing.T, nc net.Conn, reader func() error) <-chan error {
	started, ended := make(chan struct{}), make(chan error, 1)
	go Serve(nc, "volume", func() { close(started); ended <- reader() })
	await(t, started, "the reader to start")
	if !nc.(*Conn).moved.Load() {
		t.Fatal("the socket is not on a loop")
	}
	return ended
}

// echo returns a connection whose bytes come back. before is called for each of them.
func echo(t *testing.T, before func(nc net.Conn, b byte)) net.Conn {
	nc, peer := pair(t, "unix")
	serve(t, nc, func() (err error) {
		for b := make([]byte, 64); err == nil; {
			if _, err = nc.Read(b); err == nil {
				before(nc, b[0])
				_, err = nc.Write(b[:1])
			}
		}
		return err
	})
	return peer
}

func send(t *testing.T, peer net.Conn, b byte) {
	t.Helper()
	_, err := peer.Write([]byte{b})
	must(t, err)
}

func expect(t *testing.T, peer net.Conn, want byte) {
	t.Helper()
	b := []byte{0}
	if _, err := peer.Read(b); err != nil || b[0] != want {
		t.Fatalf("got %d, %v; want %d", b[0], err, want)
	}
}

// A stream arrives whole and then ends, however it is cut and whenever the peer closes.
func TestReaderGetsTheWholeStream(t *testing.T) {
	for i := range 60 {
		nc, peer := pair(t, []string{"tcp", "unix"}[i%2])
		sent := make([]byte, rand.N(1<<(i/3+1)))
		_, _ = rand.NewChaCha8([32]byte{byte(i)}).Read(sent)
		var got []byte
		ended := serve(t, nc, func() (err error) { got, err = io.ReadAll(nc); return err })
		for rest := sent; len(rest) > 0; {
			n, err := peer.Write(rest[:1+rand.N(len(rest))])
			must(t, err)
			rest = rest[n:]
		}
		must(t, peer.Close(), await(t, ended, "the end of the stream"))
		if !bytes.Equal(got, sent) {
			t.Fatalf("%d bytes arrived of %d", len(got), len(sent))
		}
	}
}

// No wake-up is lost, in whichever phase of the wait a request arrives.
func TestRequestsArriveInEveryPhase(t *testing.T) {
	peer := echo(t, func(net.Conn, byte) {})
	for i := range 3000 {
		pause := rand.N([]time.Duration{10, 200, 200, 2000}[i/8%4] * time.Microsecond)
		for began := time.Now(); time.Since(began) < pause; {
			continue
		}
		send(t, peer, byte(i))
		expect(t, peer, byte(i))
	}
}

func TestWakeFromOtherGoroutines(t *testing.T) {
	l, err := For("")
	must(t, err)
	task, woken := l.NewTask(), make(chan int, 1)
	const rounds = 500
	go task.Run(func() {
		for i := range rounds {
			woken <- i
			task.Wait()
		}
	})
	for range rounds {
		await(t, woken, "the task")
		time.Sleep(rand.N(300 * time.Microsecond))
		task.Wake()
	}
}

// A reader that blocks does not stop the others, whether or not it says so first.
func TestBlockedReaderHoldsUpNoOther(t *testing.T) {
	for _, leaves := range []bool{true, false} {
		blocked, release := make(chan struct{}), make(chan struct{})
		slow := echo(t, func(nc net.Conn, _ byte) {
			if leaves {
				Leave(nc)
			}
			blocked <- struct{}{}
			<-release
		})
		other := echo(t, func(net.Conn, byte) {})
		for i := range byte(4) { // enough to be offloaded
			send(t, slow, i)
			await(t, blocked, "the slow reader")
			send(t, other, i)
			expect(t, other, i)
			release <- struct{}{}
			expect(t, slow, i)
		}
	}
}

// A new runner that is slow to start is not replaced in turn: two of them would then share the loop. The
// tasks that were ready do not wait for it.
func TestNewRunnerIsNotReplacedBeforeItStarts(t *testing.T) {
	l := &Loop{}
	l.working.Store(true)
	task, ran := l.NewTask(), make(chan struct{})
	go task.Run(func() { close(ran) })
	for !l.hasWork.Load() {
		runtime.Gosched()
	}
	l.mu.Lock()
	runner := l.dismissRunner()
	l.mu.Unlock()
	await(t, ran, "the task that was ready")
	for range 3 {
		l.checkStall()
	}
	if l.runner != runner {
		t.Errorf("runner %d was replaced by %d", runner, l.runner)
	}
}

func TestTaskThatKeepsStallingIsOffloaded(t *testing.T) {
	var task Task
	if task.stalled(); task.offloaded != 0 {
		t.Error("one stall offloads a task")
	}
	task.suspect += time.Hour // however slow this test is
	if task.stalled(); task.offloaded == 0 || task.suspect <= task.offloaded {
		t.Errorf("after two stalls it is offloaded until %v, and suspected until %v", task.offloaded, task.suspect)
	}
}

// A function that hangs, as a submission to a hung disk does, holds up no task, not even its own.
func TestHungLaterHoldsUpNoTask(t *testing.T) {
	hung, release := make(chan struct{}), make(chan struct{})
	defer close(release)
	peer := echo(t, func(_ net.Conn, b byte) {
		if b == 0 && !Later(func(*Loop) { close(hung); <-release }) {
			close(hung) // the runner was replaced just now
		}
	})
	for i := range byte(3) {
		send(t, peer, i)
		expect(t, peer, i)
		await(t, hung, "the function")
	}
}

func TestDeadlineAndCloseWakeTheReader(t *testing.T) {
	nc, peer := pair(t, "tcp")
	results := make(chan error, 1)
	serve(t, nc, func() (err error) {
		for b := make([]byte, 8); !errors.Is(err, net.ErrClosed); {
			_, err = nc.Read(b)
			results <- errors.Join(err, nc.SetReadDeadline(time.Time{}))
		}
		return nil
	})
	must(t, nc.SetReadDeadline(time.Unix(1, 0)))
	if err := await(t, results, "the deadline"); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("after the deadline: %v", err)
	}
	send(t, peer, 1)
	must(t, await(t, results, "the byte"))
	if err := nc.SetReadDeadline(time.Now().Add(time.Hour)); !errors.Is(err, os.ErrNoDeadline) {
		t.Errorf("a deadline that cannot be kept: %v", err)
	}
	must(t, nc.Close())
	if err := await(t, results, "the close"); !errors.Is(err, net.ErrClosed) {
		t.Fatalf("after Close: %v", err)
	}
	if _, err := peer.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("the peer got %v", err)
	}
	if err := nc.Close(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("second Close: %v", err)
	}
}

// A writer waits for space, also after the reader has ended. Closing either end releases it.
func TestWriterWaitsForSpace(t *testing.T) {
	for _, closes := range []string{"nobody", "peer", "writer"} {
		nc, peer := pair(t, "unix")
		must(t, await(t, serve(t, nc, func() error { return nil }), "the reader"))
		data, written := bytes.Repeat([]byte("0123456"), 1<<20), make(chan error, 1)
		go func() { _, err := nc.Write(data); written <- err }()
		got := make([]byte, len(data))
		if closes != "nobody" {
			got = got[:1]
		}
		_, err := io.ReadFull(peer, got)
		must(t, err)
		if c := map[string]net.Conn{"peer": peer, "writer": nc}[closes]; c != nil {
			must(t, c.Close())
		}
		if err := await(t, written, "the writer"); (err == nil) != (closes == "nobody") || !bytes.HasPrefix(data, got) {
			t.Errorf("%s closes: %v", closes, err)
		}
	}
}

// A loop does not look at its sockets while it has functions to run, so they must not pile up.
func TestHandOversAreCombined(t *testing.T) {
	l, err := For("")
	must(t, err)
	queued := 0
	l.NewTask().Run(func() {
		for range 100 {
			HandOver()
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		queued = l.later.Len()
	})
	if queued > 1 {
		t.Errorf("the loop will give up its processor %d times", queued)
	}
}

func TestPollingStopsWhenItDoesNotPay(t *testing.T) {
	var p poller
	for _, c := range []struct {
		after      string
		waits      int
		each, poll time.Duration
		sleeps     bool
	}{
		{"a ping", 3, maxPoll, 0, false},
		{"many short waits", busyWaits, maxPoll, maxPoll, true},
		{"waits for a disk", 4, 500 * time.Microsecond, 0, true},
		{"another short wait", 1, maxPoll, maxPoll, true},
		{"light load", 2, 2 * busyGap, 0, true},
		{"a pause", 1, time.Second, 0, false},
	} {
		for range c.waits {
			p.adapt(c.each)
		}
		if sleeps := p.lively == busyWaits; p.window != c.poll || sleeps != c.sleeps {
			t.Errorf("after %s it polls for %v, and sleeps: %v", c.after, p.window, sleeps)
		}
	}
}

// inbox receives completed operations.
type inbox chan *IO

func (in inbox) Completed(_ *Loop, ios []*IO) {
	for _, io := range ios {
		in <- io
	}
}

func TestDiskIOCompletesOnTheLoop(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "file"))
	must(t, err)
	l, err := For("")
	must(t, err)
	inboxes := [2]inbox{make(inbox, MaxBatch), make(inbox, MaxBatch)}
	var ios []*IO
	for i := range MaxBatch { // more than one call of reap takes
		ios = append(ios, &IO{FD: int(f.Fd()), Data: []byte{byte(i), 1}, Off: int64(2 * i), Sync: i == 0, Receiver: inboxes[i%2]})
	}
	_, err = l.Submit(ios...)
	must(t, err)
	for i := range ios { // buffered writes complete in order
		if io := await(t, inboxes[i%2], "a write"); io != ios[i] || io.N != 2 || io.Err != nil {
			t.Fatalf("write %d ended as %+v", i, io)
		}
	}
	_, err = l.Submit(&IO{FD: int(f.Fd()), Receiver: inboxes[0]})
	must(t, err, await(t, inboxes[0], "the sync").Err, f.Close())
	if b, err := os.ReadFile(f.Name()); err != nil || len(b) != 2*MaxBatch || b[2*MaxBatch-2] != MaxBatch-1 {
		t.Errorf("the file has %v, %v", b, err)
	}
}

func TestSubmitStopsAtARefusedOperation(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "file"))
	must(t, err)
	l, err := For("")
	must(t, err)
	for bad := range 4 {
		must(t, f.Truncate(0))
		in := make(inbox, 4)
		var ios []*IO
		for i := range cap(in) {
			ios = append(ios, &IO{FD: int(f.Fd()), Data: []byte{1}, Off: int64(i), Receiver: in})
		}
		ios[bad].FD = 1 << 20
		if n, err := l.Submit(ios...); n != bad || !errors.Is(err, unix.EBADF) {
			t.Fatalf("with a bad descriptor in operation %d, Submit returned %d, %v", bad, n, err)
		}
		for range bad {
			must(t, await(t, in, "a write").Err)
		}
		l.mu.Lock()
		left := len(l.aio.inFlight) - len(l.aio.freeTags)
		l.mu.Unlock()
		if b, err := os.ReadFile(f.Name()); err != nil || len(b) != bad || left != 0 {
			t.Errorf("after %d writes the file has %v, %v, and %d operations are in flight", bad, b, err, left)
		}
	}
	must(t, f.Close())
}

func TestWatchdogIsPostponedSeldom(t *testing.T) {
	w, sets := watchdog{fd: -1}, 0
	for at := time.Duration(0); at < 100*stallAfter; at += stallAfter / 7 {
		before := w.due
		if w.postpone(at); w.due != before {
			sets++
		}
		if left := w.due - at; left < stallAfter || left > 2*stallAfter {
			t.Fatalf("a piece of work gets %v", left)
		}
	}
	if sets > 100 {
		t.Errorf("the timer is set %d times in 100 periods", sets)
	}
}
