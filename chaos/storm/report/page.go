// This file renders a report as an HTML page.

package report

import (
	"bytes"
	_ "embed"
	"fmt"
	"html/template"
	"time"
)

//go:embed page.html
var pageText string

var pageFuncs = template.FuncMap{
	"chart": chart,
	"many":  many,
	"span":  func(seconds float64) string { return (time.Duration(seconds) * time.Second).String() },
	"ms":    milliseconds,
	"day":   func(t time.Time) string { return t.Format("2 January 2006, 15:04 MST") },
	"word": func(v Verdict) string {
		return map[Verdict]string{Passed: "kept", Failed: "violated", Void: "not tested"}[v]
	},
}

// HTML returns the report as a self-contained page that needs no scripts, fonts or network.
func (r *Report) HTML() ([]byte, error) {
	var b bytes.Buffer
	err := template.Must(template.New("page").Funcs(pageFuncs).Parse(pageText)).Execute(&b, r)
	return b.Bytes(), err
}

// many formats a count with thousands separators.
func many(n int) string {
	s := fmt.Sprint(n)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}

// count formats a number with its noun.
func count(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return many(n) + " " + noun
}

// LongestOutage returns the longest time from a lost connection to the next response, or "" if no
// connection was lost.
func (r *Report) LongestOutage() string {
	if _, ms := r.Longest(); ms > 0 {
		return milliseconds(ms)
	}
	return ""
}

func milliseconds(ms float64) string {
	switch {
	case ms >= 1000:
		return fmt.Sprintf("%.1f s", ms/1000)
	case ms >= 10:
		return fmt.Sprintf("%.0f ms", ms)
	}
	return fmt.Sprintf("%.1f ms", ms)
}

// Detailed returns the rounds that have a timeline.
func (r *Report) Detailed() (out []*Round) {
	for _, x := range r.Rounds {
		if len(x.Slots) > 0 {
			out = append(out, x)
		}
	}
	return out
}

// Title returns the verdict as a headline.
func (r *Report) Title() string {
	return map[Verdict]string{Passed: "Passed", Failed: "Failed", Void: "Void"}[r.Verdict]
}

// Short returns the scenario's question, or else its name.
func (r *Report) Short() string {
	if r.Question != "" {
		return r.Question
	}
	return "Scenario " + r.Scenario
}
