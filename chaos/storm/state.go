package storm

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/cairnstore/cairn/chaos/cell"
	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/report"
	"github.com/cairnstore/cairn/chaos/scenario"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// A run that may be continued has a folder:
//
//	DIR/lock           held by the slice that runs
//	DIR/c/             the cluster, stopped
//	DIR/state.json     what the next slice must know
//	DIR/report.*       what all slices together have found
const (
	clusterDir = "c"
	stateFile  = "state.json"
	reportName = "report"
)

// state is what a slice leaves to the next one.
type state struct {
	Content uint64                 `json:"contentSeed"` // what every block's content is made with
	Round   int                    `json:"round"`       // the last one
	Held    map[uint64]check.Value `json:"held"`        // by register; nil: not known, a round was cut off
}

// folder is where a run keeps its cluster, until leave is called: in the folder of a run
// that may be continued, or in one that goes with the run.
func folder(kept string) (dir string, leave func() error, err error) {
	if kept == "" {
		return cell.Scratch()
	}
	if dir, err = filepath.Abs(kept); err == nil {
		err = os.MkdirAll(dir, 0o700)
	}
	if err != nil {
		return "", nil, fmt.Errorf("no folder for the run: %w", err)
	}
	lock, err := linux.LockFile(filepath.Join(dir, "lock"))
	if status.Of(err) == status.Held {
		return "", nil, status.Errorf(status.Held, "another slice of the run in %s is at work: wait for it, or name another folder", kept)
	}
	return dir, lock.Close, err
}

// load reads what earlier slices have left, or begins a new run.
//
// A round that was cut off leaves faults in the middle of their work, and nobody knows what
// its blocks hold. So its cluster is thrown away, and the counts go on with a new one.
func (s *storm) load(dir string) (err error) {
	if s.rep, err = report.Read(filepath.Join(dir, reportName+".json")); err != nil {
		return err
	}
	if s.rep == nil {
		s.rep, s.state = s.newReport(), state{Content: s.cfg.Seed, Held: map[uint64]check.Value{}}
		return nil
	}
	if s.rep.Scenario != s.cfg.Scenario.Name {
		return status.Errorf(status.Invalid, "the run in %s is of the scenario %s: name that, or another folder", dir, s.rep.Scenario)
	}
	s.rep.Guarantees = append(s.rep.Guarantees, s.newReport().Guarantees[min(len(s.rep.Guarantees), len(scenario.Guarantees)):]...) // an older build knew fewer
	if s.rep.Verdict == report.Failed {
		return status.Errorf(status.Invalid, "the run in %s has failed (%s), and is kept as it is: name another folder", dir, s.rep.Why)
	}
	b, err := os.ReadFile(filepath.Join(dir, stateFile))
	if err == nil {
		err = json.Unmarshal(b, &s.state)
	}
	if err != nil {
		return status.Errorf(status.Corrupt, "the run in %s cannot be continued: %w: name another folder", dir, err)
	}
	if s.state.Held != nil {
		return nil
	}
	fmt.Fprintf(s.cfg.Faults, "# round %d was cut off and does not count: the run goes on with a new cluster\n", s.state.Round)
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
		if len(sc.Play) > 0 { // one round of many cannot test what all of them do
			asked = s.rounds[(s.cfg.Round-1)%len(s.rounds)].Check
		}
		r.Replay += fmt.Sprintf(" --round %d", s.cfg.Round)
	case s.cfg.For > 0:
		r.Replay += fmt.Sprintf(" --for %v", s.cfg.For)
	}
	for _, p := range scenario.Guarantees {
		r.Guarantees = append(r.Guarantees, &report.Guarantee{ID: p[0], Says: p[1]})
	}
	for _, id := range asked {
		r.Guarantee(id).Asked = true
	}
	return r
}

// save judges what there is so far, and writes state and report of a run that may be continued.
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
