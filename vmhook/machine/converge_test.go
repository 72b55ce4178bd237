package machine

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/vmhook/qmp"
)

// The downtime limit rises with the passes, exceeds the usual maximum only after throttling has
// failed, and the migration is given up in the end.
func TestPacerRaisesLimitThenGivesUp(t *testing.T) {
	now := time.Unix(1, 0)
	p, g := newPacer(now), Migration{Total: 100}
	pass := func() error {
		now, g.Pass, g.Sent = now.Add(time.Second), g.Pass+1, g.Sent+g.Total
		if err := p.observe(g, now); err != nil {
			return err
		}
		return p.observe(g, now) // polling again within a pass changes nothing
	}
	var limits []int64
	for range 50 {
		if err := pass(); err != nil {
			t.Fatal(err)
		}
		limits = append(limits, p.limit.Milliseconds())
	}
	if !slices.Equal(limits[:8], []int64{100, 100, 100, 150, 225, 337, 400, 400}) || p.limit != downtimeUsual {
		t.Errorf("limits: %v", limits)
	}
	g.Throttle = throttleMax
	for throttled := now; g.Pass < 100; {
		err := pass()
		if p.limit > downtimeUsual && now.Sub(throttled) < throttledFor {
			t.Fatalf("the limit is %v before throttling has had its time", p.limit)
		}
		if err != nil {
			if p.limit != downtimeMax || !strings.Contains(err.Error(), "allow more bandwidth") {
				t.Errorf("at %v: %v", p.limit, err)
			}
			return
		}
	}
	t.Error("it never gives up")
}

func TestPacerGivesUpOnStalledStream(t *testing.T) {
	now := time.Unix(1, 0)
	p := newPacer(now)
	for sent := range uint64(5) { // slow, but not stalled
		now = now.Add(stalledFor - 1)
		if err := p.observe(Migration{Pass: 1, Sent: sent + 1}, now); err != nil {
			t.Fatal(err)
		}
	}
	if err := p.observe(Migration{Pass: 1, Sent: 5}, now.Add(stalledFor)); err == nil {
		t.Error("a stalled migration continues")
	}
}

// fakeQEMU answers commands in order, as QEMU does, and none while it is busy.
type fakeQEMU struct {
	mu        sync.Mutex
	migration string
	busy      map[string]time.Duration // by the command after which it is
	after     map[string]string        // the state of the migration after a command
}

func (q *fakeQEMU) state() string {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.migration
}

// machine returns a machine with this QEMU and a healer, in a synctest bubble.
func (q *fakeQEMU) machine(t *testing.T) *Machine {
	ours, theirs := net.Pipe()
	go func() {
		fmt.Fprintln(theirs, `{"QMP": {"version": {"qemu": {"major": 7, "minor": 2, "micro": 22}}, "capabilities": []}}`)
		for in := bufio.NewScanner(theirs); in.Scan(); {
			var r struct {
				ID      uint64
				Execute string
			}
			if err := json.Unmarshal(in.Bytes(), &r); err != nil {
				t.Error(err)
			}
			q.mu.Lock()
			q.migration = cmp.Or(q.after[r.Execute], q.migration)
			q.mu.Unlock()
			answer := q.state()
			if r.Execute == "query-status" {
				answer = "running"
			}
			fmt.Fprintf(theirs, `{"return": {"status": %q}, "id": %d}`+"\n", answer, r.ID)
			linux.Sleep(t.Context(), q.busy[r.Execute])
		}
	}()
	c, err := qmp.New(t.Context(), ours)
	if err != nil {
		t.Fatal(err)
	}
	m := &Machine{ctx: t.Context(), client: c, changed: make(chan struct{}), heal: make(chan struct{}, 1), proc: &process{done: make(chan struct{})}}
	m.wg.Go(m.healer)
	t.Cleanup(func() {
		m.wg.Wait()
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	return m
}

// QEMU answers no query while it flushes the disks or sends the final state, which must not fail the
// migration.
func TestMigrationOutlastsSilentQEMU(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const long = (qmp.PendingMax + 2) * queryTimeout
		q := &fakeQEMU{busy: map[string]time.Duration{"migrate": long, "migrate-continue": long},
			after: map[string]string{"migrate": "pre-switchover", "migrate-continue": "completed"}}
		m := q.machine(t)
		if err := errors.Join(m.Send(t.Context(), "socket", 0), m.Finish(t.Context())); err != nil {
			t.Error(err)
		}
	})
}

// QEMU keeps a guest paused at the switchover, even if it gets there after the migration was given up.
func TestAbandonedMigrationEndsWhenQEMUAnswers(t *testing.T) {
	for failing, giveUp := range map[string]func(context.Context, *Machine) error{
		"Send": func(ctx context.Context, m *Machine) error { return m.Send(ctx, "socket", 0) },
		"GoBack": func(ctx context.Context, m *Machine) error {
			m.setMoving(true)
			return errors.Join(m.do(ctx, "migrate", nil, nil), m.GoBack(ctx))
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			q := &fakeQEMU{busy: map[string]time.Duration{"migrate": 10 * time.Minute},
				after: map[string]string{"migrate": "pre-switchover", "migrate_cancel": "cancelled"}}
			m := q.machine(t)
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			defer cancel()
			if giveUp(ctx, m) == nil {
				t.Fatalf("%s succeeds without QEMU", failing)
			}
			linux.Sleep(t.Context(), time.Hour)
			if err := m.settled(); err != nil || q.state() != "cancelled" {
				t.Errorf("after %s has failed, the migration is %s: %v", failing, q.state(), err)
			}
		})
	}
}
