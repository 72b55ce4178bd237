package machine

import (
	"slices"
	"strings"
	"testing"
	"time"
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
