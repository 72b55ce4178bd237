// This file decides when a change is news.

package notify

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/retry"
)

const (
	appearAfter    = 15 * time.Second // outlasts elections and restarts
	aftermathAfter = 40 * time.Second // a hung disk is named as the cause after 30 s
	repairLasts    = time.Hour        // how long an aftermath counts as the repair of a reported failure
	growAfter      = 5 * time.Minute  // between messages about a problem that stays at its level
	resolveAfter   = 30 * time.Second // until an all-clear or an improvement counts; see settleAfter
	flapWithin     = time.Hour
	maxFlaps       = 3
)

// sendBackoff spaces the attempts to send a message.
var sendBackoff = retry.Backoff{First: 10 * time.Second, Max: 5 * time.Minute}

// Watcher times the changes for one target. Replacing it with a new one only delays messages.
type Watcher struct {
	Target string
	Level  string // the lowest severity that the target receives

	seen         map[sighting]span
	gone, better map[string]time.Time // since when a reported problem has been absent, or less bad
	retryAt      time.Time
	retryPause   time.Duration
	resendAt     time.Time // likewise, for deferred recipients
	resendPause  time.Duration
}

// sighting is a problem at a level at which it is worse than reported, or at any.
type sighting struct{ key, level string }

// span bridges short gaps, so that a problem that comes and goes quickly is reported too.
type span struct{ first, last time.Time }

// Step takes an observation, calls send if a message is due, and returns the new record.
func (w *Watcher) Step(o Observation, r Record, now time.Time, send func(Message) error) Record {
	problems := o.problems(w.Target, w.Level, r)
	w.sight(problems, r, now)
	all := len(problems)
	problems = slices.DeleteFunc(problems, func(p *problem) bool { return w.isRepair(p, r, now) })
	r = r.with(w.follow(o, problems, len(problems) < all, r, now), now)
	if now.Before(w.retryAt) {
		return r
	}
	if due, _ := w.news(problems, r, now, 1); len(due) == 0 && r.Attempt.Failing == 0 {
		r.Attempt = w.resend(o, problems, r, now, send)
		return r
	}
	changes, told := w.news(problems, r, now, 4) // what is due soon probably has the same cause
	id := messageID(r, told)
	if slices.ContainsFunc(changes, func(c Change) bool { return c.Event == resolved }) {
		for _, p := range problems { // after an all-clear, the reader takes its effects on other problems to be over too
			if _, better := w.better[p.key]; better && p.compare(r.Problems[p.key]) < 0 {
				told[p.key] = p.ease(r.Problems[p.key], now)
			}
		}
	}
	next := r.with(told, now)
	m := Message{ID: id, Time: now.UTC().Truncate(time.Second), Changes: changes, Open: len(next.open()), Warnings: o.warningsBelow(w.Level)}
	if r.Attempt.Failing != 0 {
		m.FailedSince = time.Unix(0, r.Attempt.Failing).UTC().Truncate(time.Second)
	}
	version := max(now.UnixNano(), r.Attempt.Version+1)
	var partial PartialError
	if err := send(m); err != nil && !errors.As(err, &partial) {
		w.retryPause = sendBackoff.Next(w.retryPause)
		w.retryAt = now.Add(w.retryPause)
		r.Attempt = Attempt{version, r.Attempt.Sent, cmp.Or(r.Attempt.Failing, now.UnixNano()), Line(err.Error(), maxSummary), r.Attempt.Deferral}
		return r
	}
	w.retryPause, next.Attempt = 0, Attempt{Version: version, Sent: now.UnixNano(), Error: Line(partial.Text, maxSummary), Deferral: r.Attempt.Deferral.after(m, partial, now)}
	w.resendAt, w.resendPause = now.Add(sendBackoff.First), sendBackoff.First
	return next
}

// messageID is the same for all attempts to deliver the same news, from any node.
func messageID(r Record, news map[string]Told) string {
	text := fmt.Appendln(nil, r.Attempt.Sent)
	for _, key := range slices.Sorted(maps.Keys(news)) {
		text = fmt.Appendln(text, key, news[key].Level, news[key].Weight, news[key].Affected)
	}
	return fmt.Sprintf("%.16x", sha256.Sum256(text))
}

// settleAfter is four times as long for each flap.
func settleAfter(flaps int) time.Duration { return resolveAfter << (2 * min(uint(flaps), maxFlaps)) }

// RetryNow ends the pause after a failed delivery.
func (w *Watcher) RetryNow() { w.retryAt, w.resendAt = time.Time{}, time.Time{} }

func (w *Watcher) sight(problems []*problem, r Record, now time.Time) {
	if w.seen == nil {
		w.seen = map[sighting]span{}
	}
	for _, p := range problems {
		for _, s := range []sighting{{p.key, ""}, {p.key, p.level}} {
			if s.level == "" || p.compare(r.Problems[p.key]) > 0 {
				w.seen[s] = span{cmp.Or(w.seen[s].first, now), now}
			}
		}
	}
	maps.DeleteFunc(w.seen, func(_ sighting, s span) bool { return now.Sub(s.last) >= resolveAfter })
}

// isRepair reports whether a problem that has not been reported is taken for the repair of a failure that has.
func (w *Watcher) isRepair(p *problem, r Record, now time.Time) bool {
	return p.aftermath && r.Problems[p.key].Level == "" && now.Sub(w.seen[sighting{p.key, ""}].first) < repairLasts &&
		slices.ContainsFunc(r.open(), func(key string) bool {
			return r.Problems[key].Object == key && health.Rank(r.Problems[key].Level) >= health.Rank(p.level)
		})
}

// follow notes which reported problems are gone or better, and returns the lasting improvements.
func (w *Watcher) follow(o Observation, problems []*problem, repairing bool, r Record, now time.Time) map[string]Told {
	gone, better, eased := map[string]time.Time{}, map[string]time.Time{}, map[string]Told{}
	for _, key := range r.open() {
		t := r.Problems[key]
		switch i := slices.IndexFunc(problems, func(p *problem) bool { return p.key == key }); {
		case i >= 0 && problems[i].compare(t) < 0:
			if better[key] = cmp.Or(w.better[key], now); now.Sub(better[key]) >= settleAfter(t.Relapses) {
				eased[key] = problems[i].ease(t, now)
				delete(better, key)
			}
		case i >= 0, o.partial, o.hidden[t.Object], o.failed[t.Object] && key != t.Object, o.absorbed[key], repairing && t.Object == key:
		default:
			gone[key] = cmp.Or(w.gone[key], now)
		}
	}
	w.gone, w.better = gone, better
	return eased
}

// news returns the changes that have lasted for their waiting time divided by haste, and their new entries.
func (w *Watcher) news(problems []*problem, r Record, now time.Time, haste time.Duration) ([]Change, map[string]Told) {
	changes, told := []Change{}, map[string]Told{}
	lasted := func(since time.Time, wait time.Duration) bool { return now.Sub(since) >= wait/haste }
	for _, p := range problems {
		old, wait := r.Problems[p.key], appearAfter
		age := now.Sub(time.Unix(0, old.Version)).Abs()
		if p.aftermath && p.level != health.Critical {
			wait = aftermathAfter
		}
		event, flaps := worsened, old.Flaps
		switch {
		case old.Level == "" && lasted(w.seen[sighting{p.key, ""}].first, wait):
			if event, flaps = appeared, 0; old.Version != 0 && age < flapWithin {
				flaps = min(old.Flaps+1, maxFlaps)
			}
		case old.Level == "", p.compare(old) <= 0, !p.escalates(old) && age < growAfter, !lasted(w.seen[sighting{p.key, p.level}].first, wait):
			continue
		}
		c := p.change(event)
		if names := p.spread(old); event == worsened && p.key != p.object && len(names) > 0 {
			c.Spread = Line(units.Some(names), maxSummary)
		}
		changes, told[p.key] = append(changes, c), Told{Level: p.level, Weight: p.weight, What: Line(c.What, maxSummary), Object: p.object, Flaps: flaps,
			Affected: p.checksums(), Relapses: old.relapses(now)}
	}
	for _, key := range slices.Sorted(maps.Keys(w.gone)) {
		if old := r.Problems[key]; lasted(w.gone[key], settleAfter(old.Flaps)) {
			changes, told[key] = append(changes, Change{Event: resolved, Key: key, Level: old.Level, What: old.What}), Told{Flaps: old.Flaps}
		}
	}
	return changes, told
}
