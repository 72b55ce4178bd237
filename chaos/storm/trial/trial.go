// Package trial tests any NBD server for consistency and durability.
//
// It runs a verified load on an export while a user-supplied command kills the server, and reports
// the result. It relies only on the NBD protocol; tests of cairn's own volumes are in chaos/storm.
package trial

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/storm/report"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/status"
)

// Config describes a trial.
type Config struct {
	URI  string
	Kill string        // command that kills the server and has it restarted; "" for no kills
	Gap  time.Duration // interval between kills (10 s)
	// Power treats a kill as a power cut, which may lose unflushed writes.
	Power     bool
	Overwrite bool // allow destroying data in the export's first blocks
	Seed      uint64
	For       time.Duration
	Rate      int           // operations per second (1000)
	Patience  time.Duration // time for the server to come back (60 s)
	Log       io.Writer     // receives the time and output of each kill
	History   string        // file for the clients' history if a check fails
	Replay    string
}

const (
	maxArea   = 2048 // blocks
	minArea   = 64
	probeWait = 10 * time.Second
	killWait  = 2 * time.Minute
	judgeWait = 5 * time.Minute
	roundMost = 30 * time.Second
)

// guarantees lists the guarantees that apply to any disk, under their cairn IDs.
var guarantees = [][3]string{
	{"P1", "consistency: completed reads and writes of a block are linearizable", "operations checked for linearizability with porcupine"},
	{"P2", "durability: flushed writes survive", "kills, with the flushed blocks checked after each"},
	{"P3", "crash consistency: no block is torn or holds data that was never written", "blocks read back after each kill and each round"},
	{"P7", "availability: clients see no error while the server responds", "operations completed without an error"},
}

// trial is the state of a running trial.
type trial struct {
	cfg   Config
	rep   *report.Report
	load  *check.Load
	rec   *report.Recorder
	first int // number of the next load's first client
	what  nbd.Export
	steps sync.RWMutex // held exclusively by operations that need two requests
	dark  atomic.Bool  // blocks connections: after a kill the disk must be read before it is used
}

// Run tests a server. An error means that the test could not be run.
func Run(ctx context.Context, cfg Config) (*report.Report, error) {
	cfg.Gap, cfg.Rate = cmp.Or(cfg.Gap, 10*time.Second), cmp.Or(cfg.Rate, 1000)
	t := &trial{cfg: cfg}
	if err := t.probe(ctx); err != nil {
		return nil, err
	}
	t.rep = &report.Report{Version: report.Version, Subject: "the NBD export " + cfg.URI, Scenario: "check", Question: "Is this NBD server consistent and durable?", Seed: cfg.Seed,
		Began: time.Now().Round(time.Second), Replay: cfg.Replay, NeedOperations: 1000}
	for _, p := range guarantees {
		t.rep.Guarantees = append(t.rep.Guarantees, &report.Guarantee{ID: p[0], Says: p[1], By: p[2], Asked: p[0] != "P2" || cfg.Kill != ""})
	}
	if cfg.Kill != "" {
		t.rep.NeedFaults = 1
	}
	if err := t.clear(ctx); err != nil {
		return nil, err
	}
	held := map[uint64]check.Value{}
	for left := cfg.For; left > 0 && (left > time.Second || len(t.rep.Rounds) == 0); {
		x := &report.Round{Number: len(t.rep.Rounds) + 1, Scenario: "check", Seed: cfg.Seed, StartMs: int64(t.rep.RanSeconds * 1000)}
		var err error
		held, err = t.round(ctx, x, held, min(left, roundMost))
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		if err != nil {
			t.blame(x, err)
		}
		t.rep.Add(x)
		if left -= time.Duration(x.LengthMs) * time.Millisecond; err != nil {
			break
		}
	}
	t.rep.Judge()
	if t.rep.Verdict == report.Failed || len(t.rep.Rounds) == 0 { // after a failure, keep the data for analysis
		return t.rep, nil
	}
	err := t.clear(ctx)
	if err == nil || ctx.Err() != nil {
		return t.rep, err
	}
	t.blame(t.rep.Rounds[len(t.rep.Rounds)-1], fmt.Errorf("cannot zero the test area afterwards: %w", err))
	t.rep.Judge()
	return t.rep, nil
}

// probe queries the export's size and features.
func (t *trial) probe(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, probeWait)
	defer cancel()
	if t.what, err = client.Info(ctx, t.cfg.URI, nil); err != nil {
		return fmt.Errorf("cannot test the export: %w", err)
	}
	if t.what.Flags&nbd.ReadOnly != 0 {
		return status.Errorf(status.Invalid, "the export is read-only; the test needs a writable one")
	}
	if t.what.Size < minArea*check.BlockBytes {
		return status.Errorf(status.Invalid, "the export has %d bytes, but the test needs at least %d", t.what.Size, minArea*check.BlockBytes)
	}
	return nil
}

func (t *trial) blocks() uint64 { return min(maxArea, t.what.Size/check.BlockBytes) }

// clear zeroes the test area. Before the first round it refuses to destroy data unless Overwrite is
// set.
func (t *trial) clear(ctx context.Context) error {
	dev, err := t.dial(ctx)
	if err != nil {
		return err
	}
	zeros, b := make([]byte, 16*check.BlockBytes), make([]byte, 16*check.BlockBytes)
	for at := int64(0); at < int64(t.blocks()*check.BlockBytes) && err == nil; at += int64(len(b)) {
		n := min(int64(len(b)), int64(t.blocks()*check.BlockBytes)-at)
		if _, err = dev.ReadAt(b[:n], at); err == nil && string(b[:n]) != string(zeros[:n]) {
			if !t.cfg.Overwrite && len(t.rep.Rounds) == 0 {
				err = status.Errorf(status.Exists, "the export holds data, which the test would destroy: use an empty one, or pass --overwrite")
				break
			}
			_, err = dev.WriteAt(zeros[:n], at)
		}
	}
	if err == nil {
		err = dev.Flush()
	}
	return errors.Join(err, dev.Close())
}

// round runs the load, kills the server repeatedly, and checks the history. It returns the final
// content of the blocks.
func (t *trial) round(ctx context.Context, x *report.Round, held map[uint64]check.Value, most time.Duration) (map[uint64]check.Value, error) {
	conns := 2
	if t.what.Flags&nbd.CanMultiConn == 0 {
		conns = 1 // a flush on one connection does not cover another's writes
	}
	t.rec = report.NewRecorder()
	t.load = check.NewLoad(check.Config{Dial: t.dial, Seed: t.cfg.Seed, Blocks: t.blocks(), Conns: conns, Depth: 16, Rate: t.cfg.Rate,
		FirstClient: t.first, WholeBlocks: t.what.MinBlock > 1, Patient: t.cfg.Patience})
	t.first += 64
	t.load.AfterPowerLoss(held)
	end, over := context.WithTimeout(ctx, most)
	defer over()
	var err error
	for err == nil && end.Err() == nil {
		err = t.between(end, x)
	}
	x.LengthMs = t.rec.Since().Milliseconds()
	if err == nil {
		held, err = t.readAll(ctx)
	}
	if err == nil {
		err = t.order(ctx)
	}
	t.account(x, err == nil)
	return held, err
}

// between runs the load up to and including the next kill.
func (t *trial) between(ctx context.Context, x *report.Round) error {
	loading, stop := context.WithCancel(ctx)
	defer stop()
	ran := make(chan error, 1)
	go func() { ran <- t.load.Run(loading) }()
	select {
	case err := <-ran:
		return err
	case <-time.After(t.cfg.Gap):
	}
	if t.cfg.Kill == "" {
		return <-ran
	}
	t.dark.Store(true)
	killed := t.kill(ctx, x)
	stop()
	err := errors.Join(<-ran, killed)
	t.dark.Store(false)
	if err != nil {
		return err
	}
	return t.checkDurable(context.WithoutCancel(ctx))
}

// checkDurable reads every block after a kill. Reads after a power cut may miss unflushed writes, so
// the history then ends before them, and a new one begins.
func (t *trial) checkDurable(ctx context.Context) error {
	if t.cfg.Power {
		if err := t.order(ctx); err != nil {
			return err
		}
	}
	before := t.load.History().Ops()
	held, err := t.readAll(ctx)
	if err != nil {
		return err
	}
	t.rep.Guarantee("P2").Tested++
	if err = check.Durable(before, held); t.cfg.Power {
		t.load.AfterPowerLoss(held)
	}
	return err
}

func (t *trial) readAll(ctx context.Context) (map[uint64]check.Value, error) {
	held, err := t.load.ReadAll(ctx)
	if err == nil {
		t.rep.Guarantee("P3").Tested += int(t.blocks())
	}
	return held, err
}

// kill runs the user's command.
func (t *trial) kill(ctx context.Context, x *report.Round) error {
	at := t.rec.Since()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), killWait)
	defer cancel()
	fmt.Fprintf(t.cfg.Log, "at %v kill\n", at.Round(time.Millisecond))
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", t.cfg.Kill)
	out, err := cmd.CombinedOutput()
	if text := strings.TrimSpace(string(out)); text != "" {
		fmt.Fprintln(t.cfg.Log, "# "+strings.ReplaceAll(text, "\n", "\n# "))
	}
	if err != nil {
		return notTested{status.Errorf(status.Invalid, "the kill command failed (%w): it must exit with status 0 once the server is dead, and have the server restarted", err)}
	}
	x.Faults++
	x.Events = append(x.Events, report.Event{AtMs: at.Milliseconds(), ForMs: (t.rec.Since() - at).Milliseconds(), Do: "kill", Who: "server", Line: "at " + at.Round(time.Millisecond).String() + " kill"})
	return nil
}

// notTested is an error in the test setup, not in the server.
type notTested struct{ error }

func (e notTested) Unwrap() error { return e.error }

func (t *trial) order(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, judgeWait)
	defer cancel()
	return check.Linearizable(ctx, t.load.History())
}

// account records a round's statistics. Its operations have tested a guarantee only if the round has passed its checks.
func (t *trial) account(x *report.Round, checked bool) {
	t.rec.Fill(x)
	st := t.load.Stats()
	x.LostConns, x.OutageMs = st.Reconnects, float64(st.LongestOutageNs)/1e6
	for _, k := range st.Kinds {
		x.Operations += k.Count
		x.Kinds = append(x.Kinds, report.Answer{Kind: k.Kind, Answered: k.Count, Unknown: k.Unknown})
	}
	if checked {
		t.rep.Guarantee("P1").Tested += x.Operations
		t.rep.Guarantee("P7").Tested += x.Operations
	}
}

// blame attributes an error to the guarantee that it violates.
func (t *trial) blame(x *report.Round, err error) {
	x.Failure = err.Error()
	t.rep.Replay += " --overwrite" // the export keeps its data after a failure
	var other notTested
	id := "P7"
	switch {
	case errors.As(err, &other), errors.Is(err, check.ErrUndecided):
		t.rep.Trouble = x.Failure
		return
	case errors.Is(err, check.ErrTorn):
		id = "P3"
	case errors.Is(err, check.ErrNotDurable):
		id = "P2"
	case errors.Is(err, check.ErrNotLinearizable):
		id = "P1"
	}
	t.rep.Guarantee(id).Broken = x.Failure
	if t.cfg.History != "" && t.load.History().Save(t.cfg.History) == nil {
		x.History = t.cfg.History
	}
}
