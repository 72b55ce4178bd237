package machine

import (
	"bufio"
	"encoding/json"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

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

// QEMU answers no query while it sends the final state, which must not fail the migration.
func TestFinishOutlastsSilentQEMU(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ours, theirs := net.Pipe()
		go func() {
			fmt.Fprintln(theirs, `{"QMP": {"version": {"qemu": {"major": 7, "minor": 2, "micro": 22}}, "capabilities": []}}`)
			state, silentUntil := "pre-switchover", time.Time{}
			for in := bufio.NewScanner(theirs); in.Scan(); {
				var r struct {
					ID      uint64
					Execute string
				}
				if json.Unmarshal(in.Bytes(), &r) != nil || time.Now().Before(silentUntil) {
					continue
				}
				if r.Execute == "migrate-continue" {
					state, silentUntil = "completed", time.Now().Add(2*queryTimeout)
				}
				fmt.Fprintf(theirs, `{"return": {"status": %q}, "id": %d}`+"\n", state, r.ID)
			}
		}()
		c, err := qmp.New(t.Context(), ours)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		m := &Machine{client: c, changed: make(chan struct{}), proc: &process{done: make(chan struct{})}}
		if err := m.Finish(t.Context()); err != nil {
			t.Error(err)
		}
	})
}
