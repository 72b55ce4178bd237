// Package report says what a chaos run has found: for people, for programs and for CI.
//
// Duty: the record of a run, its verdict, and its forms: a page that opens offline, JSON and
// JUnit. Layer: F5. It judges by counts alone; who broke a guarantee is told to it.
package report

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// Version is that of the JSON form. Readers ignore keys they do not know.
const Version = 1

// Verdict is how a run, or one guarantee of it, came out.
type Verdict string

// The verdicts. Void means that too little was done to say anything.
const (
	Passed Verdict = "passed"
	Failed Verdict = "failed"
	Void   Verdict = "void"
)

// Report is the record of a run, over all its slices.
type Report struct {
	Version    int       `json:"version"`
	Subject    string    `json:"subject"` // what was tested: a build of cairn, or an NBD server
	Scenario   string    `json:"scenario"`
	Question   string    `json:"question"`
	Text       string    `json:"text"` // of the scenario
	Seed       uint64    `json:"seed"`
	Began      time.Time `json:"began"`
	RanSeconds float64   `json:"ranSeconds"`
	// AttackSeconds is the part of RanSeconds from each round's first fault to the end of its last.
	AttackSeconds float64 `json:"attackSeconds"`
	Verdict       Verdict `json:"verdict"`
	Why           string  `json:"why"`               // in one sentence
	Trouble       string  `json:"trouble,omitempty"` // why the run could not go on
	Replay        string  `json:"replay"`
	Operations    int     `json:"operations"` // answered
	Faults        int     `json:"faults"`     // that had an effect
	PowerCuts     int     `json:"powerCuts"`  // of all hosts at once
	// Transactions is how many a guest's databases have acknowledged.
	Transactions int          `json:"transactions,omitempty"`
	Fill         *Fill        `json:"fill,omitempty"` // nil: no round tried to fill the stores
	Guarantees   []*Guarantee `json:"guarantees"`
	Rounds       []*Round     `json:"rounds"`

	NeedOperations int `json:"needOperations"`
	NeedFaults     int `json:"needFaults"`
}

// Fill is what came of trying to fill the stores.
type Fill struct {
	Full    int `json:"full"`    // how often they were filled until a write was refused
	Refused int `json:"refused"` // writes, for lack of space
}

// String says it in words.
func (f *Fill) String() string {
	if f.Refused == 0 {
		return "no store became full and no write was refused"
	}
	return fmt.Sprintf("the stores were filled %s, with %s refused for lack of space", count(f.Full, "time"), count(f.Refused, "write"))
}

// Guarantee is what became of one guarantee.
type Guarantee struct {
	ID      string  `json:"id"`
	Says    string  `json:"says"`
	Asked   bool    `json:"asked"`  // the scenario is about it
	Tested  int     `json:"tested"` // how often it was put to the test
	By      string  `json:"by"`     // what was counted
	Broken  string  `json:"broken,omitempty"`
	Verdict Verdict `json:"verdict"`
}

// Round is one part of a run: load, faults, rest and judgement.
type Round struct {
	Number     int     `json:"number"`
	Scenario   string  `json:"scenario"`
	Seed       uint64  `json:"seed"`
	StartMs    int64   `json:"startMs"` // since the run began, without the pauses between slices
	LengthMs   int64   `json:"lengthMs"`
	Operations int     `json:"operations"`
	Faults     int     `json:"faults"`
	LostConns  int     `json:"lostConnections"`
	Failure    string  `json:"failure,omitempty"`
	History    string  `json:"history,omitempty"` // file with what the clients saw
	LongestMs  float64 `json:"longestMs"`         // that an operation took
	OutageMs   float64 `json:"outageMs"`          // the longest from a lost connection to the next answer

	Fill *Fill `json:"fill,omitempty"` // nil: it did not try to fill the stores

	// Of later rounds only: a run of hours keeps these of the first and the last ones, and
	// of those that failed.
	WidthMs int64    `json:"widthMs,omitempty"`
	Slots   []Slot   `json:"slots,omitempty"`
	Events  []Event  `json:"events,omitempty"`
	Stalls  []Stall  `json:"stalls,omitempty"`
	Kinds   []Answer `json:"kinds,omitempty"`
}

// Slot is what clients saw in a piece of time: WidthMs long, in order.
type Slot struct {
	Ops       int   `json:"ops"`
	Lost      int   `json:"lost,omitempty"` // cut off by a lost connection
	MedianUs  int64 `json:"medianUs"`
	P99Us     int64 `json:"p99Us"`
	LongestUs int64 `json:"longestUs"`
}

// Event is one fault.
type Event struct {
	AtMs  int64  `json:"atMs"` // since the round began
	ForMs int64  `json:"forMs,omitempty"`
	Do    string `json:"do"`
	Who   string `json:"who"`
	Line  string `json:"line"`           // as a script has it
	Note  string `json:"note,omitempty"` // why it had no effect
}

// Stall is an operation that took long.
type Stall struct {
	AtMs   int64  `json:"atMs"`
	TookMs int64  `json:"tookMs"`
	Kind   string `json:"kind"`
}

// Answer counts one kind of operation.
type Answer struct {
	Kind     string `json:"kind"`
	Answered int    `json:"answered"`
	Unknown  int    `json:"unknown"`
}

// keepRounds is how many of the first and of the last rounds keep their details.
const keepRounds = 12

// Add adds a round, and lets go of details in the middle.
func (r *Report) Add(x *Round) {
	r.Rounds = append(r.Rounds, x)
	r.Operations += x.Operations
	r.Faults += x.Faults
	r.RanSeconds += float64(x.LengthMs) / 1000
	r.AttackSeconds += float64(x.attackMs()) / 1000
	if x.Fill != nil {
		r.Fill = cmp.Or(r.Fill, &Fill{})
		r.Fill.Full += x.Fill.Full
		r.Fill.Refused += x.Fill.Refused
	}
	if i := len(r.Rounds) - keepRounds - 1; i >= keepRounds && r.Rounds[i].Failure == "" {
		old := r.Rounds[i]
		old.Slots, old.Events, old.Stalls = nil, nil, nil
	}
}

// attackMs is the time from the first fault that had an effect to the end of the last one.
func (x *Round) attackMs() int64 {
	first, last := x.LengthMs, int64(0)
	for _, e := range x.Events {
		if e.Note == "" {
			first, last = min(first, e.AtMs), max(last, e.AtMs+e.ForMs)
		}
	}
	return max(min(last, x.LengthMs)-first, 0)
}

// Longest returns the longest request and the longest outage of all rounds.
func (r *Report) Longest() (requestMs, outageMs float64) {
	for _, x := range r.Rounds {
		requestMs, outageMs = max(requestMs, x.LongestMs), max(outageMs, x.OutageMs)
	}
	return requestMs, outageMs
}

// Coverage names the guarantees that were kept and those that were not tested. It is for a
// report that has been judged.
func (r *Report) Coverage() string {
	ids := map[Verdict][]string{}
	for _, p := range r.Guarantees {
		ids[p.Verdict] = append(ids[p.Verdict], p.ID)
	}
	text := fmt.Sprintf("%d of %d guarantees tested and kept", len(ids[Passed]), len(r.Guarantees))
	if len(ids[Passed]) > 0 {
		text += " (" + strings.Join(ids[Passed], ", ") + ")"
	}
	if len(ids[Void]) > 0 {
		text += "; not tested: " + strings.Join(ids[Void], ", ")
	}
	return text
}

// Guarantee is the guarantee with this id; nil if the run has none.
func (r *Report) Guarantee(id string) *Guarantee {
	for _, p := range r.Guarantees {
		if p.ID == id {
			return p
		}
	}
	return nil
}

// Judge sets the verdicts.
func (r *Report) Judge() {
	var broken, untested []string
	for _, p := range r.Guarantees {
		switch {
		case p.Broken != "":
			p.Verdict = Failed
			broken = append(broken, p.ID+": "+firstLine(p.Broken))
		case p.Tested > 0:
			p.Verdict = Passed
		default:
			if p.Verdict = Void; p.Asked {
				untested = append(untested, p.ID)
			}
		}
	}
	switch {
	case len(broken) > 0:
		r.Verdict, r.Why = Failed, "broken: "+strings.Join(broken, "; ")
	case r.Trouble != "":
		r.Verdict, r.Why = Failed, "the run could not go on: "+firstLine(r.Trouble)
	case r.Operations < r.NeedOperations:
		r.Verdict, r.Why = Void, fmt.Sprintf("%d operations were answered, and fewer than %d prove nothing: let it run for longer", r.Operations, r.NeedOperations)
	case r.Faults < r.NeedFaults:
		r.Verdict, r.Why = Void, fmt.Sprintf("%d faults had an effect, and fewer than %d prove nothing: let it run for longer", r.Faults, r.NeedFaults)
	case len(untested) > 0:
		r.Verdict, r.Why = Void, fmt.Sprintf("nothing put %s to the test: let it run for longer, or give the scenario what does", strings.Join(untested, ", "))
	default:
		r.Verdict, r.Why = Passed, fmt.Sprintf("%s and %s; %s", count(r.Operations, "operation"), count(r.Faults, "fault"), r.Coverage())
		if r.Fill != nil {
			r.Why += "; " + r.Fill.String()
		}
	}
}

func firstLine(s string) string { line, _, _ := strings.Cut(s, "\n"); return line }

// Err is nil for a run that passed, and says what it was otherwise.
func (r *Report) Err() error {
	switch r.Verdict {
	case Passed:
		return nil
	case Void:
		return status.Errorf(status.Unavailable, "the run is void: %s", r.Why)
	}
	return status.Errorf(status.Internal, "the run failed: %s", r.Why)
}

// Read reads the JSON form; nil if there is no such file.
func Read(file string) (*Report, error) {
	b, err := os.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	r := &Report{}
	if err := json.Unmarshal(b, r); err != nil {
		return nil, status.Errorf(status.Corrupt, "%s is no report of a chaos run: %w", file, err)
	}
	if r.Version != Version {
		return nil, status.Errorf(status.Unsupported, "%s has version %d and this cairn reads %d: go on with the cairn that wrote it", file, r.Version, Version)
	}
	return r, nil
}

// Write writes all forms: NAME.html, NAME.json and NAME.xml, which is JUnit's.
func (r *Report) Write(name string) error {
	page, err := r.HTML()
	if err != nil {
		return err
	}
	twin, err := json.MarshalIndent(r, "", " ")
	if err != nil {
		return err
	}
	unit, err := r.JUnit()
	if err != nil {
		return err
	}
	for ext, b := range map[string][]byte{".html": page, ".json": append(twin, '\n'), ".xml": unit} {
		if err := linux.Replace(name+ext, b); err != nil {
			return fmt.Errorf("the report cannot be written: %w", err)
		}
	}
	return nil
}
