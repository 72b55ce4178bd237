// Package report holds the result of a chaos run and writes it as a self-contained HTML page, as
// JSON and as JUnit XML.
//
// It derives the verdict from counts alone. The caller detects violations and records them in the
// [Report].
package report

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// Version is the version of the JSON format. Readers ignore unknown keys.
const Version = 1

// Verdict is the outcome of a run or of one guarantee.
type Verdict string

// The verdicts. Void means that the run did too little to prove anything.
const (
	Passed Verdict = "passed"
	Failed Verdict = "failed"
	Void   Verdict = "void"
)

// Report is the record of a run, across all its slices.
type Report struct {
	Version    int       `json:"version"`
	Subject    string    `json:"subject"` // what was tested: a build of cairn, or an NBD server
	Scenario   string    `json:"scenario"`
	Question   string    `json:"question"`
	Text       string    `json:"text"` // the scenario's text
	Seed       uint64    `json:"seed"`
	Began      time.Time `json:"began"`
	RanSeconds float64   `json:"ranSeconds"`
	// AttackSeconds is the part of RanSeconds from each round's first fault to the end of its last.
	AttackSeconds float64 `json:"attackSeconds"`
	Verdict       Verdict `json:"verdict"`
	Why           string  `json:"why"`               // in one sentence
	Trouble       string  `json:"trouble,omitempty"` // why the run could not continue
	Replay        string  `json:"replay"`
	Operations    int     `json:"operations"` // completed
	Faults        int     `json:"faults"`     // that had an effect
	PowerCuts     int     `json:"powerCuts"`  // cuts that hit all hosts at once
	// Transactions counts the transactions that a guest's databases acknowledged.
	Transactions int          `json:"transactions,omitempty"`
	Fill         *Fill        `json:"fill,omitempty"` // nil if no round tried to fill the stores
	Guarantees   []*Guarantee `json:"guarantees"`
	Rounds       []*Round     `json:"rounds"`

	NeedOperations int `json:"needOperations"`
	NeedFaults     int `json:"needFaults"`
}

// Fill is the result of filling the stores.
type Fill struct {
	Full    int `json:"full"`    // how often they were filled until a write failed
	Refused int `json:"refused"` // writes that failed for lack of space
}

// String describes the result.
func (f *Fill) String() string {
	if f.Refused == 0 {
		return "no store became full and no write was refused"
	}
	return fmt.Sprintf("the stores were filled %s, with %s refused for lack of space", count(f.Full, "time"), count(f.Refused, "write"))
}

// Guarantee is the result for one guarantee.
type Guarantee struct {
	ID      string  `json:"id"`
	Says    string  `json:"says"`   // "name: meaning"
	Asked   bool    `json:"asked"`  // the scenario requires it to be tested
	Tested  int     `json:"tested"` // how often it was tested
	By      string  `json:"by"`     // what was counted
	Broken  string  `json:"broken,omitempty"`
	Verdict Verdict `json:"verdict"`
}

// Name returns the guarantee's name and ID, such as "durability (P2)", or only the ID if Says
// has no name.
func (g *Guarantee) Name() string {
	if name, _, ok := strings.Cut(g.Says, ": "); ok {
		return name + " (" + g.ID + ")"
	}
	return g.ID
}

// Meaning returns Says without the guarantee's name.
func (g *Guarantee) Meaning() string {
	if _, meaning, ok := strings.Cut(g.Says, ": "); ok {
		return meaning
	}
	return g.Says
}

// Round is one part of a run: load and faults, then recovery and checks.
type Round struct {
	Number     int     `json:"number"`
	Scenario   string  `json:"scenario"`
	Seed       uint64  `json:"seed"`
	StartMs    int64   `json:"startMs"` // since the run began, excluding pauses between slices
	LengthMs   int64   `json:"lengthMs"`
	Operations int     `json:"operations"`
	Faults     int     `json:"faults"`
	LostConns  int     `json:"lostConnections"`
	Failure    string  `json:"failure,omitempty"`
	History    string  `json:"history,omitempty"` // file with the clients' history
	Output     string  `json:"output,omitempty"`  // the end of what the user's program printed
	LongestMs  float64 `json:"longestMs"`         // highest latency
	OutageMs   float64 `json:"outageMs"`          // longest time from a lost connection to the next response

	Fill *Fill `json:"fill,omitempty"` // nil if the round did not try to fill the stores

	// Details. A long run keeps them only for the first rounds, the last rounds and failed rounds.
	WidthMs int64    `json:"widthMs,omitempty"`
	Slots   []Slot   `json:"slots,omitempty"`
	Events  []Event  `json:"events,omitempty"`
	Stalls  []Stall  `json:"stalls,omitempty"`
	Kinds   []Answer `json:"kinds,omitempty"`
}

// Slot summarises the client operations in one interval of WidthMs. Slots are in time order.
type Slot struct {
	Ops       int   `json:"ops"`
	Lost      int   `json:"lost,omitempty"` // interrupted by a lost connection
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
	Line  string `json:"line"`           // as a script line
	Note  string `json:"note,omitempty"` // why it had no effect
}

// Stall is a slow operation.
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

// keepRounds is the number of rounds at the start and at the end that keep their details.
const keepRounds = 12

// Add appends a round and drops the details of rounds in the middle.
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
		old.Slots, old.Events, old.Stalls, old.Output = nil, nil, nil, ""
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

// Coverage names the guarantees that were kept and those that were not tested. Call Judge first.
func (r *Report) Coverage() string {
	names := map[Verdict][]string{}
	for _, p := range r.Guarantees {
		names[p.Verdict] = append(names[p.Verdict], p.Name())
	}
	text := fmt.Sprintf("%d of %d guarantees tested and kept", len(names[Passed]), len(r.Guarantees))
	if len(names[Passed]) > 0 {
		text += ": " + strings.Join(names[Passed], ", ")
	}
	if len(names[Void]) > 0 {
		text += "; not tested: " + strings.Join(names[Void], ", ")
	}
	return text
}

// Guarantee returns the guarantee with the given ID, or nil.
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
			broken = append(broken, p.Name()+": "+firstLine(p.Broken))
		case p.Tested > 0:
			p.Verdict = Passed
		default:
			if p.Verdict = Void; p.Asked {
				untested = append(untested, p.Name())
			}
		}
	}
	switch {
	case len(broken) > 0:
		r.Verdict, r.Why = Failed, "violated: "+strings.Join(broken, "; ")
	case r.Trouble != "":
		r.Verdict, r.Why = Failed, "the run could not continue: "+firstLine(r.Trouble)
	case r.Operations < r.NeedOperations:
		r.Verdict, r.Why = Void, fmt.Sprintf("only %d operations completed, and at least %d are needed: run for longer", r.Operations, r.NeedOperations)
	case r.Faults < r.NeedFaults:
		r.Verdict, r.Why = Void, fmt.Sprintf("only %d faults had an effect, and at least %d are needed: run for longer", r.Faults, r.NeedFaults)
	case len(untested) > 0:
		r.Verdict, r.Why = Void, fmt.Sprintf("%s not tested: run for longer, or add loads or faults that test it to the scenario", strings.Join(untested, ", "))
	default:
		r.Verdict, r.Why = Passed, fmt.Sprintf("%s and %s; %s", count(r.Operations, "operation"), count(r.Faults, "fault"), r.Coverage())
		if r.Fill != nil {
			r.Why += "; " + r.Fill.String()
		}
	}
}

func firstLine(s string) string { line, _, _ := strings.Cut(s, "\n"); return line }

// Err returns nil if the run passed, and otherwise an error with the reason.
func (r *Report) Err() error {
	switch r.Verdict {
	case Passed:
		return nil
	case Void:
		return status.Errorf(status.Unavailable, "the run is void: %s", r.Why)
	}
	return status.Errorf(status.Internal, "the run failed: %s", r.Why)
}

// Read reads a JSON report. It returns nil if the file does not exist.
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
		return nil, status.Errorf(status.Corrupt, "%s is not a valid chaos report: %w", file, err)
	}
	if r.Version != Version {
		return nil, status.Errorf(status.Unsupported, "%s has format version %d, but this cairn reads version %d: continue with the cairn that wrote it", file, r.Version, Version)
	}
	return r, nil
}

// Write writes the report as NAME.html, NAME.json and NAME.xml (JUnit).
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
		if err := linux.ReplaceWith(name+ext, b, 0o666); err != nil {
			return fmt.Errorf("cannot write the report: %w", err)
		}
	}
	return nil
}
