// Package trial puts any NBD server to the test.
//
// Duty: checked load on an export while its server is killed by a command of the user's,
// and the judgement. Layer: F5. It knows of the server what the protocol says, and of
// cairn's own volumes nothing: chaos/storm is for them.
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
	"github.com/cairnstore/cairn/chaos/report"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/status"
)

// Config describes a trial.
type Config struct {
	URI  string
	Kill string        // a command that kills the server, and sees that it comes back; "": nobody does
	Gap  time.Duration // between two kills (10 s)
	// Power says that a kill is like a power cut: what was not flushed may be gone.
	Power     bool
	Overwrite bool // the export's first blocks may hold data, which goes
	Seed      uint64
	For       time.Duration
	Rate      int           // operations a second (1000)
	Patience  time.Duration // for the server to come back (60 s)
	Log       io.Writer     // what the user's command says, and when
	History   string        // file for what the clients saw, when that is impossible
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

// guarantees of any disk, by their numbers in cairn.
var guarantees = [][3]string{
	{"P1", "one order: finished reads and writes of a block are linearizable", "operations in one order, by porcupine"},
	{"P2", "flushes last: what was flushed survives", "kills, and the flushed blocks looked at after each"},
	{"P3", "nothing is invented: no block is torn or made up", "blocks read, all at the end of each round"},
	{"P7", "clients see no error while the server answers", "operations answered without an error"},
}

// trial is one at work.
type trial struct {
	cfg   Config
	rep   *report.Report
	load  *check.Load
	rec   *report.Recorder
	first int // number of the next load's first client
	what  nbd.Export
	steps sync.RWMutex // held alone by what takes two requests for one operation
	dark  atomic.Bool  // nobody connects: a disk that is back must be read before it is used
}

// Run tests a server. An error means that it could not be tested.
func Run(ctx context.Context, cfg Config) (*report.Report, error) {
	cfg.Gap, cfg.Rate = cmp.Or(cfg.Gap, 10*time.Second), cmp.Or(cfg.Rate, 1000)
	t := &trial{cfg: cfg}
	if err := t.look(ctx); err != nil {
		return nil, err
	}
	t.rep = &report.Report{Version: report.Version, Subject: "the NBD export " + cfg.URI, Scenario: "check", Question: "Is this server a disk that can be trusted?", Seed: cfg.Seed,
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
	if t.rep.Verdict != report.Failed { // what a failure has left may tell more
		return t.rep, t.clear(ctx)
	}
	return t.rep, nil
}

// look asks the server what it offers.
func (t *trial) look(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, probeWait)
	defer cancel()
	if t.what, err = client.Info(ctx, t.cfg.URI, nil); err != nil {
		return fmt.Errorf("the export cannot be tested: %w", err)
	}
	if t.what.Flags&nbd.ReadOnly != 0 {
		return status.Errorf(status.Invalid, "the export is read-only: only a server that takes writes can be tested")
	}
	if t.what.Size < minArea*check.BlockBytes {
		return status.Errorf(status.Invalid, "the export has %d bytes, and a test needs %d", t.what.Size, minArea*check.BlockBytes)
	}
	return nil
}

func (t *trial) blocks() uint64 { return min(maxArea, t.what.Size/check.BlockBytes) }

// clear makes the area zeros, once it is known that nobody misses what is there.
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
				err = status.Errorf(status.Exists, "the export holds data, which the test would destroy: use an empty one, or say --overwrite")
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

// round has clients work, kills the server again and again, and judges. It returns what the
// blocks hold.
func (t *trial) round(ctx context.Context, x *report.Round, held map[uint64]check.Value, most time.Duration) (map[uint64]check.Value, error) {
	conns := 2
	if t.what.Flags&nbd.CanMultiConn == 0 {
		conns = 1 // a flush on one connection says nothing of another's writes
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
		held, err = t.load.ReadAll(ctx)
	}
	if err == nil {
		err = t.order(ctx)
	}
	t.account(x)
	return held, err
}

// between is the load from one kill to the next.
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
	t.dark.Store(t.cfg.Power)
	defer t.dark.Store(false)
	killed := t.kill(ctx, x)
	if killed != nil || !t.cfg.Power {
		stop()
		return errors.Join(<-ran, killed)
	}
	stop()
	if err := <-ran; err != nil {
		return err
	}
	t.dark.Store(false)
	// What is read from now on may lack what was not flushed: the order ends here.
	if err := t.order(context.WithoutCancel(ctx)); err != nil {
		return err
	}
	before := t.load.History().Ops()
	held, err := t.load.ReadAll(context.WithoutCancel(ctx))
	if err == nil {
		err = check.Durable(before, held)
	}
	t.load.AfterPowerLoss(held)
	return err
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
		return notTested{status.Errorf(status.Invalid, "the command that kills the server failed (%w): it ends with status 0 once the server is dead, and sees that it starts again", err)}
	}
	x.Faults++
	x.Events = append(x.Events, report.Event{AtMs: at.Milliseconds(), ForMs: (t.rec.Since() - at).Milliseconds(), Do: "kill", Who: "server", Line: "at " + at.Round(time.Millisecond).String() + " kill"})
	return nil
}

// notTested is trouble that says nothing of the server.
type notTested struct{ error }

func (e notTested) Unwrap() error { return e.error }

func (t *trial) order(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, judgeWait)
	defer cancel()
	return check.Linearizable(ctx, t.load.History())
}

// account sums up a round, and credits what held.
func (t *trial) account(x *report.Round) {
	t.rec.Fill(x)
	st := t.load.Stats()
	x.LostConns, x.OutageMs = st.Reconnects, float64(st.LongestOutageNs)/1e6
	for _, k := range st.Kinds {
		x.Operations += k.Count
		x.Kinds = append(x.Kinds, report.Answer{Kind: k.Kind, Answered: k.Count, Unknown: k.Unknown})
	}
	for id, n := range map[string]int{"P1": x.Operations, "P2": x.Faults, "P3": int(t.blocks()), "P7": x.Operations} {
		t.rep.Guarantee(id).Tested += n
	}
}

// blame finds the guarantee that an error breaks.
func (t *trial) blame(x *report.Round, err error) {
	x.Failure = err.Error()
	t.rep.Replay += " --overwrite" // the export stays as the failure has left it
	var other notTested
	id := "P7"
	switch {
	case errors.As(err, &other):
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
