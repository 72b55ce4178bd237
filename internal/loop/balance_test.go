package loop

import (
	"bytes"
	"io"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// TestMain gives the pool several loops on any machine.
func TestMain(m *testing.M) {
	pool.loops = make([]atomic.Pointer[Loop], max(len(pool.loops), 3))
	os.Exit(m.Run())
}

func TestDestination(t *testing.T) {
	for _, c := range []struct {
		name             string
		loads            []int
		here, load, want int // home is loop 0
	}{
		{"a busy loop keeps its tasks", []int{79, 0, 0}, 0, 40, 0},
		{"a saturated one sheds to the idlest", []int{95, 20, 0}, 0, 40, 2},
		{"a task that is alone gains nothing", []int{95, 0, 0}, 0, 92, 0},
		{"nor does a tiny one", []int{95, 0, 0}, 0, 5, 0},
		{"all loops are busy", []int{95, 60, 70}, 0, 30, 0},
		{"it stays away while it is needed there", []int{45, 40, 0}, 1, 40, 1},
		{"it returns when the load has fallen", []int{20, 15, 0}, 1, 15, 0},
	} {
		if got := destination(c.loads, c.here, 0, c.load); got != c.want {
			t.Errorf("%s: loop %d, want %d", c.name, got, c.want)
		}
	}
}

func TestTasksSpreadUnderLoadAndGatherAfterIt(t *testing.T) {
	home, err := numbered(1)
	must(t, err)
	var busy, stop atomic.Bool
	var wg sync.WaitGroup
	busy.Store(true)
	ran := make(chan struct{}, 1)
	tasks := []*Task{home.NewTask(), home.NewTask()}
	for _, task := range tasks {
		wg.Go(func() {
			task.Run(func() {
				for ; !stop.Load(); task.Yield() {
					select {
					case ran <- struct{}{}:
					default:
					}
					for began := now(); busy.Load() && now()-began < 200*time.Microsecond; {
						continue
					}
					if !busy.Load() {
						time.AfterFunc(5*time.Millisecond, task.Wake)
						task.Wait()
					}
				}
			})
		})
	}
	until := func(what string, done func(a, b *Loop) bool) {
		for end := now() + patience; !done(tasks[0].loop.Load(), tasks[1].loop.Load()); await(t, ran, "a task to run") {
			if now() > end {
				t.Errorf("the tasks are still not %s", what)
				return
			}
		}
	}
	until("on different loops", func(a, b *Loop) bool { return a != b })
	busy.Store(false)
	until("on the first loop", func(a, b *Loop) bool { return a.number == 0 && b.number == 0 })
	busy.Store(true)
	until("on different loops again", func(a, b *Loop) bool { return a != b && (a == home || b == home) })
	stop.Store(true)
	wg.Wait()
}

// The reader is made to move after every read, while a writer waits for space on the same socket.
func TestMovingLosesNoEvent(t *testing.T) {
	for n := range 2 {
		_, err := numbered(n)
		must(t, err)
	}
	nc, peer := pair(t, "unix")
	data := make([]byte, 4<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	var got []byte
	moves := 0
	ended := serve(t, nc, func() error {
		task, last := nc.(*Conn).task, (*Loop)(nil)
		for b := make([]byte, 32<<10); len(got) < len(data); {
			n, err := nc.Read(b)
			if err != nil {
				return err
			}
			got = append(got, b[:n]...)
			l := task.lock()
			task.home = pool.loops[(l.number+1)%2].Load()
			gathering.on.Store(false)
			gathering.heavyAt.Store(int64(now()))
			task.gathered = true
			task.meter = meter{since: now() - loadPeriod}
			l.mu.Unlock()
			if l != last {
				moves, last = moves+1, l
			}
		}
		return nil
	})
	var wg sync.WaitGroup
	wg.Go(func() { _, _ = nc.Write(data) })
	wg.Go(func() { _, _ = peer.Write(data) })
	back := make([]byte, len(data))
	_, err := io.ReadFull(peer, back)
	must(t, err, await(t, ended, "the reader"))
	if wg.Wait(); !bytes.Equal(got, data) || !bytes.Equal(back, data) || moves < 10 {
		t.Fatalf("wrong data, or only %d moves", moves)
	}
}
