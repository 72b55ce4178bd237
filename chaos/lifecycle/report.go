package lifecycle

import (
	"bytes"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"html/template"
	"os"
	"slices"
	"time"
)

// Report is the record of a run.
type Report struct {
	Subject    string    `json:"subject"` // the version of the program under test
	Seed       uint64    `json:"seed"`
	Began      time.Time `json:"began"`
	RanSeconds float64   `json:"ranSeconds"`
	Verdict    string    `json:"verdict"` // passed; failed; void if the run was cut short or could not go on
	Rounds     int       `json:"rounds"`
	Steps      int       `json:"steps"`      // commands and machine events
	SavedBytes uint64    `json:"savedBytes"` // by compressing the guests' blocks, over all rounds

	Operations map[string]*Count `json:"operations"`
	// Pairs counts how often an operation was tried on a volume after another had been done to it.
	Pairs map[string]map[string]int `json:"pairs"`
	// VolumePairs is the number of possible pairs of operations that name a volume, in the run's part.
	VolumePairs  int      `json:"volumePairs"`
	MissingPairs []string `json:"missingPairs"` // the pairs that were not covered

	// Faults counts how often an operation has met a sick disk, by fault and number of replicas, such as "hang/2".
	Faults map[string]map[string]int `json:"faults,omitempty"`
	// FaultPairs is the number of such pairs in the part of a run with sick disks.
	FaultPairs        int      `json:"faultPairs,omitempty"`
	MissingFaultPairs []string `json:"missingFaultPairs,omitempty"`

	Failures []*Failure `json:"failures"`
}

// Failure is a round that has not passed.
type Failure struct {
	Round  int    `json:"round"`
	Rule   string `json:"rule"`
	Why    string `json:"why"`
	Script string `json:"script"` // the shortest that was seen to fail
	Log    string `json:"-"`

	script Script
}

func (r *Report) sum(c *coverage, cfg Config, cutShort bool) {
	r.RanSeconds, r.Steps, r.Operations = time.Since(r.Began).Seconds(), c.steps, c.counts
	r.SavedBytes = c.saved
	pairs := slices.Concat(partOf(cfg.Part, volumePairs())...)
	r.VolumePairs, r.MissingPairs = len(pairs), namesOf(c.missing(pairs))
	if cfg.SickDisks {
		pairs = slices.Concat(cfg.rows()...)
		r.FaultPairs, r.MissingFaultPairs = len(pairs), namesOf(c.missing(pairs))
	}
	r.Pairs, r.Faults = map[string]map[string]int{}, map[string]map[string]int{}
	for first, seconds := range c.pairs {
		if operationNamed(first) != nil {
			r.Pairs[first] = seconds
		} else {
			r.Faults[first] = seconds
		}
	}
	if r.Verdict = "passed"; cutShort || len(r.Failures) > 0 {
		r.Verdict = "void"
	}
	for _, f := range r.Failures {
		if f.Rule != string(trouble) {
			r.Verdict = "failed"
		}
	}
}

// Summary is the result in one line.
func (r *Report) Summary() string {
	cut := 0
	for _, c := range r.Operations {
		cut += c.Interrupted
	}
	pairs, missing, of := r.VolumePairs, r.MissingPairs, "volume operations"
	if r.FaultPairs > 0 {
		pairs, missing, of = r.FaultPairs, r.MissingFaultPairs, "a disk fault and an operation"
	}
	return fmt.Sprintf("%s: %d steps (%d interrupted), %d of %d rounds passed, %d of %d pairs of %s covered",
		r.Verdict, r.Steps, cut, r.Rounds-len(r.Failures), r.Rounds, pairs-len(missing), pairs, of)
}

// ScriptFile is where Write puts the script of a failure.
func (f *Failure) ScriptFile(name string) string {
	return fmt.Sprintf("%s-round-%d.txt", name, f.Round)
}

//go:embed report.html
var page string

// Write writes NAME.json and NAME.html, and for each failure NAME-round-N.txt with its script and
// NAME-round-N.log.
func (r *Report) Write(name string) error {
	text, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}
	t, err := template.New("").Parse(page)
	if err != nil {
		return err
	}
	var html bytes.Buffer
	if err := t.Execute(&html, struct {
		*Report
		Question string
		Names    []string
	}{r, Question, operationNames()[1:]}); err != nil { // the first is "write"
		return err
	}
	err = errors.Join(os.WriteFile(name+".json", append(text, '\n'), 0o644), os.WriteFile(name+".html", html.Bytes(), 0o644))
	for _, f := range r.Failures {
		err = errors.Join(err, os.WriteFile(f.ScriptFile(name), []byte("# "+firstLine(f.Why)+"\n"+f.Script), 0o644),
			os.WriteFile(fmt.Sprintf("%s-round-%d.log", name, f.Round), []byte(f.Log), 0o644))
	}
	return err
}
