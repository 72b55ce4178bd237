// This file repeats news for the recipients that a mail server has deferred, as greylisting does with new ones.

package notify

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
)

const (
	deferralLasts = 5 * 24 * time.Hour // RFC 5321, 4.5.4.1
	maxDeferred   = maxProblems + maxResolved
)

// PartialError is the error of a message that only some recipients have got.
type PartialError struct {
	Text     string
	Deferred []string // the recipients that may get it later
	Rejected bool     // others never will
}

func (e PartialError) Error() string { return e.Text }

// Deferral is the news that some recipients have yet to get. They share it, so one may get a part twice.
// It is not changed once it is in a Record.
type Deferral struct {
	To       []string `json:"to"`
	Changes  []Change `json:"changes"` // the last of each problem, without details
	Since    int64    `json:"since"`   // the last addition, in Unix nanoseconds
	Rejected bool     `json:"rejected,omitempty"`
}

// after returns what is deferred after a message to all recipients. d and the result may be nil.
func (d *Deferral) after(m Message, outcome PartialError, now time.Time) *Deferral {
	old := *cmp.Or(d, &Deferral{})
	next := &Deferral{To: slices.Compact(slices.Sorted(slices.Values(slices.Concat(old.To, outcome.Deferred)))), Since: old.Since, Rejected: outcome.Rejected}
	if len(outcome.Deferred) > 0 {
		next.Since = now.UnixNano()
		for _, c := range m.Changes {
			next.Changes = append(next.Changes, Change{Event: c.Event, Key: c.Key, Level: c.Level, What: Line(c.What, maxSummary)})
		}
	}
	for _, c := range old.Changes { // outdated news must not follow its successor
		if len(next.Changes) < maxDeferred && !slices.ContainsFunc(m.Changes, func(newer Change) bool { return newer.Key == c.Key }) {
			next.Changes = append(next.Changes, c)
		}
	}
	if len(next.Changes) == 0 && len(outcome.Deferred) == 0 {
		return nil
	}
	return next
}

// message returns the news with the current details of the problems.
func (d *Deferral) message(problems []*problem) Message {
	m := Message{ID: fmt.Sprintf("%.16x", sha256.Sum256(fmt.Appendln(nil, d.Since, d.Changes))), Only: d.To, Changes: slices.Clone(d.Changes)}
	for i, c := range m.Changes {
		if at := slices.IndexFunc(problems, func(p *problem) bool { return p.key == c.Key }); at >= 0 && c.Event != resolved {
			m.Changes[i] = problems[at].change(c.Event)
		}
	}
	urgency := func(c Change) int {
		if c.Event == resolved {
			return -1
		}
		return health.Rank(c.Level)
	}
	slices.SortStableFunc(m.Changes, func(a, b Change) int { return urgency(b) - urgency(a) })
	return m
}

// resend offers the deferred news again if that is due. A failure does not delay the other recipients' messages.
func (w *Watcher) resend(o Observation, problems []*problem, r Record, now time.Time, send func(Message) error) Attempt {
	a, d := r.Attempt, r.Attempt.Deferral
	if d == nil || now.Before(w.resendAt) {
		return a
	}
	m := d.message(problems)
	m.Time, m.Open, m.Warnings = now.UTC().Truncate(time.Second), len(r.open()), o.warningsBelow(w.Level)
	next, outcome := *d, PartialError{}
	if err := send(m); err == nil || errors.As(err, &outcome) {
		next.To, next.Rejected = outcome.Deferred, d.Rejected || outcome.Rejected
		if !d.Rejected { // otherwise the error names recipients that this attempt has left out
			a.Error = Line(outcome.Text, maxSummary)
		}
	}
	if a.Version, a.Deferral = max(now.UnixNano(), a.Version+1), &next; len(next.To) == 0 || now.Sub(time.Unix(0, d.Since)) > deferralLasts {
		a.Deferral = nil
	}
	w.resendPause = sendBackoff.Next(w.resendPause)
	w.resendAt = now.Add(w.resendPause)
	return a
}
