// This file words the messages.

package notify

import (
	"fmt"
	"strings"
	"time"
	"unicode"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// The events of a Change.
const (
	appeared = "new"
	worsened = "worse"
	resolved = "resolved"
)

// Limits of a message. Lengths are in bytes.
const (
	maxSubject = 160
	maxSummary = 400
	maxText    = 2000
	maxRelated = 10
)

// Message is one notification, in the form that a webhook receives.
type Message struct {
	ID          string    `json:"-"` // the same in a retry; "" in a test
	Only        []string  `json:"-"` // the recipients, if they are not all of the target's
	Cluster     string    `json:"cluster"`
	Node        string    `json:"node"`
	Time        time.Time `json:"time"`
	Test        bool      `json:"test,omitempty"`
	Changes     []Change  `json:"changes"`            // the worst first, and the resolved ones last
	Open        int       `json:"open"`               // reported problems that are not resolved
	Warnings    int       `json:"warnings,omitempty"` // findings that a target for critical ones does not receive
	FailedSince time.Time `json:"failedSince,omitzero"`
}

// Change is the news of one problem.
type Change struct {
	Event        string   `json:"event"`
	Key          string   `json:"key"` // the same in all messages about the problem
	Level        string   `json:"severity"`
	Kind         string   `json:"code,omitempty"`
	What         string   `json:"what"`
	Since        string   `json:"since,omitempty"`
	Means        string   `json:"means,omitempty"`
	Next         string   `json:"next,omitempty"`
	Spread       string   `json:"spread,omitempty"`  // what is newly affected
	Related      []string `json:"related,omitempty"` // the first of its other findings
	RelatedCount int      `json:"relatedCount,omitempty"`
}

func (p *problem) change(event string) Change {
	f, related := p.findings[0], p.findings[1:]
	c := Change{Event: event, Key: p.key, Level: p.level, Kind: f.Code, What: Line(f.What, maxText), Since: Line(f.Since, maxText),
		Means: Line(f.Means, maxText), Next: Line(f.Next, maxText), RelatedCount: len(related)}
	for _, f := range related[:min(len(related), maxRelated)] {
		c.Related = append(c.Related, Line(f.Severity+": "+f.What, maxSummary))
	}
	return c
}

// Line makes text from users or servers one printable line, and cuts it after limit bytes.
func Line(text string, limit int) string {
	text = strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, text)
	if len(text) > limit {
		return strings.ToValidUTF8(text[:limit], "") + "..."
	}
	return text
}

func (c Change) heading() string {
	switch c.Event {
	case resolved:
		return "resolved: " + c.What
	case worsened:
		return c.Level + " (worse): " + c.What
	}
	return c.Level + ": " + c.What
}

// Subject summarizes the message in one line.
func (m Message) Subject() string {
	text, more := "notifications are delivered again", ""
	if m.Test {
		text = "test message"
	} else if len(m.Changes) > 0 {
		text = m.Changes[0].heading()
	}
	if len(m.Changes) > 1 {
		more = fmt.Sprintf(" (and %d more)", len(m.Changes)-1)
	}
	// A mail reader would decode what follows "=?".
	return strings.ReplaceAll(Line("[cairn "+m.Cluster+"] "+text, maxSubject), "=?", "= ?") + more
}

// details returns the lines below the heading.
func (c Change) details() (lines []string) {
	for _, row := range [][2]string{{"New:    ", c.Spread}, {"Since:  ", c.Since}, {"Impact: ", c.Means}, {"Remedy: ", c.Next}} {
		if row[1] != "" {
			lines = append(lines, "  "+row[0]+row[1])
		}
	}
	for _, text := range c.Related {
		lines = append(lines, "  - "+text)
	}
	if more := c.RelatedCount - len(c.Related); more > 0 {
		lines = append(lines, fmt.Sprintf("  - and %d more", more))
	}
	return lines
}

// Body returns the message as plain text.
func (m Message) Body() string {
	var b strings.Builder
	for _, c := range m.Changes {
		fmt.Fprintf(&b, "%s\n\n", strings.Join(append([]string{c.heading()}, c.details()...), "\n"))
	}
	return b.String() + m.footer()
}

func (m Message) footer() string {
	var b strings.Builder
	if !m.FailedSince.IsZero() {
		fmt.Fprintf(&b, "Deliveries have failed since %s. For problems that began and ended meanwhile, see `cairn events`.\n", m.FailedSince.Format(time.RFC3339))
	}
	switch {
	case m.Test:
		fmt.Fprintln(&b, "An administrator has requested this test message.")
	case m.Open == 0 && m.Warnings > 0:
		fmt.Fprintf(&b, "No critical problem is open, but findings of lower severity remain (%s): see `cairn status`.\n", units.Count(m.Warnings, "warning"))
	case m.Open == 0:
		fmt.Fprintln(&b, "All reported problems are resolved.")
	default:
		fmt.Fprintf(&b, "The cluster has %s: see `cairn status`.\n", units.Count(m.Open, "open problem"))
	}
	fmt.Fprintf(&b, "Sent by metadata node %s of cluster %s at %s.\n", Line(m.Node, maxSubject), Line(m.Cluster, maxSubject), m.Time.Format(time.RFC3339))
	return b.String()
}
