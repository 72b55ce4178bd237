package storm

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/cell"
	"github.com/cairnstore/cairn/chaos/storm/report"
	"github.com/cairnstore/cairn/chaos/storm/scenario"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// This file saves and loads a run that can be continued in slices. Its directory holds:
//
//	DIR/lock           held by the running slice
//	DIR/c/             the stopped cluster
//	DIR/state.json     state for the next slice
//	DIR/report.*       the combined report of all slices
const (
	clusterDir = "c"
	stateFile  = "state.json"
	reportName = "report"
)

// state is passed from one slice to the next.
type state struct {
	Content uint64                 `json:"contentSeed"` // seed of the blocks' content
	Round   int                    `json:"round"`       // number of the last round
	Held    map[uint64]check.Value `json:"held"`        // by register; nil if unknown because a round was interrupted
}

// runDir returns the directory for a run's cluster, valid until leave is called. It is kept if the
// run can be continued, and temporary otherwise.
func runDir(kept string) (dir string, leave func() error, err error) {
	if kept == "" {
		return cell.Scratch()
	}
	if dir, err = filepath.Abs(kept); err == nil {
		err = os.MkdirAll(dir, 0o700)
	}
	if err != nil {
		return "", nil, fmt.Errorf("cannot create the run's directory: %w", err)
	}
	lock, err := linux.LockFile(filepath.Join(dir, "lock"))
	if status.Of(err) == status.Held {
		return "", nil, status.Errorf(status.Held, "another slice of the run in %s is running: wait for it, or use another directory", kept)
	}
	return dir, lock.Close, err
}

// load reads the state of earlier slices, or starts a new run.
//
// An interrupted round leaves faults half applied and its blocks in an unknown state. Its cluster
// is therefore discarded, and the counts continue with a new one.
func (s *storm) load(dir string) (err error) {
	if s.rep, err = report.Read(filepath.Join(dir, reportName+".json")); err != nil {
		return err
	}
	if s.rep == nil {
		s.rep, s.state = s.newReport(), state{Content: s.cfg.Seed, Held: map[uint64]check.Value{}}
		return nil
	}
	if s.rep.Scenario != s.cfg.Scenario.Name {
		return status.Errorf(status.Invalid, "the run in %s uses the scenario %s: name that scenario, or use another directory", dir, s.rep.Scenario)
	}
	if len(s.rep.Guarantees) != len(s.newReport().Guarantees) {
		return status.Errorf(status.Invalid, "the run in %s has other loads than the scenario has now: use another directory", dir)
	}
	if s.rep.Verdict == report.Failed {
		return status.Errorf(status.Invalid, "the run in %s failed (%s) and is kept for analysis: use another directory", dir, s.rep.Why)
	}
	b, err := os.ReadFile(filepath.Join(dir, stateFile))
	if err == nil {
		err = json.Unmarshal(b, &s.state)
	}
	if err != nil {
		return status.Errorf(status.Corrupt, "cannot continue the run in %s: %w: use another directory", dir, err)
	}
	if s.state.Held != nil {
		return nil
	}
	fmt.Fprintf(s.cfg.Faults, "# round %d was interrupted and does not count: the run continues with a new cluster\n", s.state.Round)
	s.state.Held = map[uint64]check.Value{}
	return os.RemoveAll(filepath.Join(dir, clusterDir))
}

func (s *storm) newReport() *report.Report {
	sc := s.cfg.Scenario
	r := &report.Report{Version: report.Version, Subject: s.cfg.Subject, Scenario: sc.Name, Question: sc.Question, Text: sc.Text, Seed: s.cfg.Seed, Began: time.Now().Round(time.Second),
		Replay: s.cfg.Replay, NeedOperations: sc.Ops, NeedFaults: sc.Faults}
	asked := sc.Check
	switch {
	case s.cfg.Round > 0:
		if len(s.rounds) > 1 { // a single round cannot test the guarantees of all rounds
			asked = s.rounds[(s.cfg.Round-1)%len(s.rounds)].Check
		}
		r.Replay += fmt.Sprintf(" --round %d", s.cfg.Round)
	case s.cfg.For > 0:
		r.Replay += fmt.Sprintf(" --for %v", s.cfg.For)
	}
	for _, p := range scenario.Guarantees {
		r.Guarantees = append(r.Guarantees, &report.Guarantee{ID: p[0], Says: p[1]})
	}
	for i, round := range s.rounds {
		if _, runs := round.Has("exec"); runs && r.Guarantee(ownGuarantee) == nil && (s.cfg.Round == 0 || i == (s.cfg.Round-1)%len(s.rounds)) {
			r.Guarantees = append(r.Guarantees, &report.Guarantee{ID: ownGuarantee, Says: "your workload: the programs of the scenario's exec lines succeed", Asked: true})
		}
	}
	for _, id := range asked {
		r.Guarantee(id).Asked = true
	}
	return r
}

// save updates the verdict and, for a run that can be continued, writes the state and the report.
func (s *storm) save() error {
	s.rep.Judge()
	dir := s.cfg.Dir
	if dir == "" {
		return nil
	}
	b, err := json.Marshal(s.state)
	if err != nil {
		return err
	}
	return errors.Join(linux.Replace(filepath.Join(dir, stateFile), b), s.rep.Write(filepath.Join(dir, reportName)))
}
