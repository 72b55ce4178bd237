package notify

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
)

// mailRig has the recipients ann and bob, and a server that may defer bob.
type mailRig struct {
	*rig
	answer PartialError
	got    map[string][]string
	offers int // for bob alone
}

func newMailRig(t *testing.T) *mailRig {
	return &mailRig{rig: newRig(t), answer: PartialError{Text: "451", Deferred: []string{"bob"}}, got: map[string][]string{}}
}

func (r *mailRig) run(d time.Duration, fs ...health.Finding) {
	for end := r.now.Add(d); r.now.Before(end); r.now = r.now.Add(max(5*time.Second, d/1000)) {
		r.record = r.w.Step(Observe(&health.Cluster{Evidence: fs}, nil), r.record, r.now, r.send)
	}
}

func (r *mailRig) send(m Message) error {
	if r.offers += len(m.Only); r.refusal != nil {
		return r.refusal
	}
	for _, to := range []string{"ann", "bob"} {
		for _, c := range m.Changes {
			if (m.Only == nil || slices.Contains(m.Only, to)) && !slices.Contains(r.answer.Deferred, to) {
				r.got[to] = append(r.got[to], c.Event+" "+c.Key)
			}
		}
	}
	if r.answer.Text == "" {
		return nil
	}
	return r.answer
}

func (r *mailRig) want(got string) {
	r.Helper()
	if fmt.Sprint(r.got) != got {
		r.Fatalf("got %v, want %s", r.got, got)
	}
	clear(r.got)
}

func TestDeferredNewsIsMergedAndOutlastsFailures(t *testing.T) {
	r := newMailRig(t)
	r.run(time.Hour, failed)
	if r.offers != 15 {
		t.Errorf("%d attempts in an hour", r.offers)
	}
	r.run(time.Hour, down)
	r.want("map[ann:[new stores/a new hosts/h resolved stores/a]]")
	r.restart()
	r.refusal, r.record = errors.New("busy"), r.record.Tested()
	r.run(time.Hour, down)
	r.refusal, r.answer = nil, PartialError{}
	r.run(time.Hour, down)
	r.want("map[bob:[new hosts/h resolved stores/a]]")
	if a := r.record.Attempt; a.Deferral != nil || a.Error != "" {
		t.Errorf("%+v", a)
	}
}

func TestDeferredNewsDoesNotFollowItsAllClear(t *testing.T) {
	r := newMailRig(t)
	r.run(time.Hour, failed)
	r.answer, r.w.resendAt = PartialError{}, r.now.Add(sendBackoff.Max)
	r.run(time.Hour)
	r.want("map[ann:[new stores/a resolved stores/a] bob:[resolved stores/a]]")
}

func TestDeferralEndsAndLeavesItsError(t *testing.T) {
	expired, rejected := newMailRig(t), newMailRig(t)
	expired.run(time.Minute, failed)
	expired.run(deferralLasts+time.Hour, failed)
	rejected.answer.Rejected = true
	rejected.run(20*time.Second, failed)
	rejected.answer = PartialError{}
	rejected.run(time.Hour, failed)
	rejected.want("map[ann:[new stores/a] bob:[new stores/a]]")
	for _, r := range []*mailRig{expired, rejected} {
		if a := r.record.Attempt; a.Deferral != nil || a.Error != "451" {
			t.Errorf("%+v", a)
		}
	}
}
