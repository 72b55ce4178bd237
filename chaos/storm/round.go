package storm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/storm/report"
	"github.com/cairnstore/cairn/chaos/storm/scenario"
	"github.com/cairnstore/cairn/internal/linux"
)

// This file runs one round, which has these stages:
//
//	1 play.attack                clients run while the scenario's faults come and go
//	2 play.rest                  all faults are undone, and replicas resync under more load
//	3 play.judge                 every replica is read and scrubbed, and the history is checked
//	4 storm.replaceCorruptDisks  disks with injected corruption are replaced

// round plays the next scenario for at most the given time. An error ends the run without a
// verdict; a violated guarantee is recorded in the round instead.
func (s *storm) round(ctx context.Context, most time.Duration) (*report.Round, error) {
	n := s.state.Round + 1
	sc := s.rounds[(n-1)%len(s.rounds)]
	x := &report.Round{Number: n, Scenario: sc.Name, Seed: s.cfg.Seed + uint64(n-1), StartMs: int64(s.rep.RanSeconds * 1000)}
	if len(s.rounds) > 1 || n > 1 {
		fmt.Fprintf(s.cfg.Faults, "# round %d: %s, seed %d\n", n, sc.Name, x.Seed)
	}
	fmt.Fprint(s.cfg.Faults, sc.RoundLines(s.cfg.Rate))
	held := s.state.Held
	s.state.Round, s.state.Held = n, nil
	if err := s.save(); err != nil { // lets the next slice detect an interrupted round
		return nil, err
	}
	logs := s.rig.logsNow()
	err := s.boot(ctx, sc)
	p := s.newPlay(sc, x, held)
	if err == nil {
		err = cmp.Or(p.writeCold(ctx), p.startFleet(ctx))
	}
	if err == nil {
		p.involved, err = s.rig.replicaHosts(ctx)
	}
	length := min(most, sc.For)
	if err == nil {
		err = p.attack(ctx, length)
	}
	if err == nil {
		length = p.rec.Since().Round(time.Second)
		err = p.rest(ctx)
	}
	x.Output = p.own.halt()
	halted := p.clients.halt()
	err = cmp.Or(err, halted)
	if err == nil {
		s.state.Held, err = p.judge(ctx, logs)
	} else {
		err = errors.Join(err, logs.judge(x.Events)) // the logs may show the cause
	}
	if err == nil {
		err = s.replaceCorruptDisks(ctx)
	}
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	p.account()
	if err != nil {
		if !sc.InTurn { // the saved run lacks the faults that were still to come, and would end with its last one
			fmt.Fprintf(s.cfg.Faults, "lasts %v\n", min(max(length, time.Second), sc.For))
		}
		s.blame(x, err, p.clients.load.History())
	}
	s.rep.Add(x)
	return x, nil
}

// play is the state of a running round.
type play struct {
	*storm
	sc      *scenario.Scenario
	x       *report.Round
	rec     *report.Recorder
	clients *clients
	command *commands
	snaps   *snapshots
	teller  *teller
	fio     *fio
	own     *workload // nil without the load exec
	fleet   []string  // the VMs of the vms load

	metDamage bool // a host has logged damage during the round

	zeroed atomic.Int64 // number of cold blocks zeroed
	filled report.Fill  // written only by the fill load until the attack is over
	looked int          // replicas whose ciphertext was inspected on disk
	probed atomic.Int64 // completed epochs of the protocol load

	mu       sync.Mutex // guards x.Events and involved
	involved []string   // the hosts that had a replica when the round began, or have served the volume
}

func (s *storm) newPlay(sc *scenario.Scenario, x *report.Round, held map[uint64]check.Value) *play {
	p := &play{storm: s, sc: sc, x: x, rec: report.NewRecorder()}
	blocks, _ := sc.Has("blocks")
	first := x.Number * clientsOfRound
	cfg := check.Config{Dial: s.rig.dial(p.rec), Seed: s.state.Content, Base: areaBase, Blocks: areaBlocks, Conns: conns, Depth: depth, Rate: cmp.Or(s.cfg.Rate, blocks.Rate), FirstClient: first,
		Patient: sc.Patience}
	if _, ok := sc.Has("fill"); ok {
		cfg.Tolerate = isFull
	}
	l := check.NewLoad(cfg)
	l.AfterPowerLoss(held)
	p.clients = &clients{load: l}
	s.rig.round = p
	if _, ok := sc.Has("metadata"); ok {
		p.command = newCommands(s.rig, x.Number)
	}
	if _, ok := sc.Has("snapshots"); ok {
		p.snaps = &snapshots{commands: newCommands(s.rig, x.Number), clients: p.clients, seed: s.state.Content, round: x.Number, client: first + conns*depth + 1}
	}
	if l, ok := sc.Has("fio"); ok {
		p.fio = &fio{newCommands(s.rig, x.Number), cmp.Or(l.Rate, fioRate), s.rig.run()}
	}
	if _, ok := sc.Has("guest"); ok {
		p.teller = s.teller
	}
	return p
}

// boot starts the guest, if the scenario has one.
func (s *storm) boot(ctx context.Context, sc *scenario.Scenario) error {
	l, ok := sc.Has("guest")
	if !ok {
		return nil
	}
	if s.teller == nil {
		s.teller = &teller{commands: newCommands(s.rig, 0), image: s.cfg.Guest}
	}
	s.teller.rate = cmp.Or(l.Rate, tellerRate)
	return violates("P2", s.teller.begin(ctx))
}

// sideLoads lists the loads that run only while faults are injected. A failure that names no guarantee is
// attributed to the load's guarantee.
var sideLoads = map[string]struct {
	guarantee string
	run       func(*play, context.Context) error
}{
	"metadata":  {"P8", func(p *play, ctx context.Context) error { return p.command.run(ctx, p.x.Seed) }},
	"snapshots": {"P1", func(p *play, ctx context.Context) error { return p.snaps.run(ctx) }},
	"fio":       {"P1", func(p *play, ctx context.Context) error { return p.fio.run(ctx) }},
	"guest":     {"P2", (*play).guest},
	"lifecycle": {"P1", (*play).lifecycle},
	"fill":      {"P7", (*play).fill},
	"protocol":  {"P7", (*play).protocol},
	"vms":       {"P7", (*play).vms},
}

// attack injects faults under load until the time is up or the script ends.
func (p *play) attack(round context.Context, most time.Duration) error {
	ctx, failed := context.WithCancelCause(round)
	defer failed(nil)
	p.clients.fail.Store(&failed)
	p.clients.start(round)
	if err := p.startWorkload(round); err != nil {
		return err
	}
	storm, over := context.WithTimeout(ctx, most)
	defer over()
	var others sync.WaitGroup
	background := func(guarantee string, f func() error) {
		others.Go(func() {
			if err := f(); err != nil {
				failed(violates(guarantee, err))
			}
		})
	}
	background("P4", func() error { return p.rig.linger(storm) })
	background("P7", func() error { return p.thinCold(ctx, storm) })
	for _, l := range p.sc.Loads {
		if side, ok := sideLoads[l.Kind]; ok {
			background(side.guarantee, func() error { return side.run(p, storm) })
		}
	}
	var err error
	if p.sc.InTurn {
		err = p.inTurn(storm)
	} else {
		began := time.Now()
		if err = p.strike(storm, p.sc.Script, p.x.Seed, p.note); err == nil {
			_ = linux.Sleep(storm, p.sc.Lasts-time.Since(began)) // a failure ends it, and is the cause below
		}
	}
	over()
	others.Wait()
	p.x.LengthMs = p.rec.Since().Milliseconds()
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return err
}

// strike injects the faults of a script and undoes them.
func (p *play) strike(ctx context.Context, script fault.Script, seed uint64, log func(fault.Done)) error {
	s, err := fault.NewScheduler(script, seed, p.rig.targets())
	if err != nil {
		return err
	}
	return fault.Run(ctx, fault.Config{Scheduler: s, Cluster: p.rig.breaker(), Log: log})
}

// inTurn injects faults sequentially, waiting for recovery after each, however slow the machine is.
// A fault that finds no target is retried.
func (p *play) inTurn(ctx context.Context) error {
	rules := p.sc.Script.Rules
	if err := p.own.awaitProgress(ctx); err != nil && ctx.Err() == nil {
		return err
	}
	for i := 0; i < len(rules) || p.sc.Again; i++ {
		for try, missed := 0, true; missed && try < turnTries; try++ {
			missed = false
			began := p.rec.Since().Round(time.Millisecond)
			err := p.strike(ctx, fault.Script{Rules: []fault.Rule{rules[i%len(rules)]}}, p.x.Seed+uint64(i)<<32, func(d fault.Done) {
				d.At += began
				missed = missed || d.Note != ""
				p.note(d)
			})
			if err != nil {
				return err
			}
			if err = p.recovered(ctx); ctx.Err() != nil {
				return nil
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// recovered waits until the clients, the guest and the program make progress and all replicas are in sync.
func (p *play) recovered(ctx context.Context) error {
	if p.teller != nil {
		want, wait := p.teller.acked.Load()+minTrades, machines.Wait{Every: lookEvery, Timeout: machines.Forever}
		if err := wait.UntilTrue(ctx, "the guest makes progress", func() bool { return p.teller.acked.Load() >= want }); err != nil {
			return err
		}
	}
	if err := p.clients.calm(ctx, turnOps); err != nil {
		return err
	}
	if err := p.rig.heal(ctx); err != nil {
		return err
	}
	return p.own.awaitProgress(ctx)
}

// note prints a fault and adds it to the timeline.
func (p *play) note(d fault.Done) {
	line := d.String()
	if fault, timed := strings.CutPrefix(line, "at "+d.At.String()); timed && p.sc.InTurn {
		line = "then" + fault
	}
	fmt.Fprintln(p.cfg.Faults, line)
	if d.Do == "release" {
		return // the hold's duration already covers it
	}
	e := report.Event{AtMs: (d.At + d.Late).Milliseconds(), ForMs: d.For.Milliseconds(), Do: string(d.Do), Who: d.Name, Line: d.Action.String(), Note: d.Note}
	if d.Name == "" {
		e.Who = d.Target
	}
	if d.Note == "" {
		e.Line = line
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.x.Events = append(p.x.Events, e)
	if gateway := p.rig.place().host; !slices.Contains(p.involved, gateway) {
		p.involved = append(p.involved, gateway)
	}
	if d.Note == "" {
		p.x.Faults++
	}
}

// account records the clients' statistics in the round.
func (p *play) account() {
	p.rec.Fill(p.x)
	st := p.clients.load.Stats()
	p.x.LostConns, p.x.OutageMs = st.Reconnects, float64(st.LongestOutageNs)/1e6
	for _, k := range st.Kinds {
		p.x.Operations += k.Count
		p.x.Kinds = append(p.x.Kinds, report.Answer{Kind: k.Kind, Answered: k.Count, Unknown: k.Unknown})
		p.filled.Refused += k.Refused
	}
	if _, ok := p.sc.Has("fill"); ok {
		p.x.Fill = &p.filled
	}
}

// broken is an error that violates a guarantee.
type broken struct {
	guarantee string
	error
}

func (b broken) Unwrap() error { return b.error }

// violates attributes an error to a guarantee, unless it names one. A check that has timed out violates none.
func violates(guarantee string, err error) error {
	if err == nil || errors.Is(err, check.ErrUndecided) {
		return err
	}
	return broken{cmp.Or(named(err), guarantee), err}
}

// named returns the guarantee that an error names as violated, or "".
func named(err error) string {
	b, _ := errors.AsType[broken](err)
	return b.guarantee
}

// shownLines of a failed program's output are printed. The report has more.
const shownLines = 20

// blame attributes a round's failure to a guarantee, or else to the test setup.
func (s *storm) blame(x *report.Round, err error, h *check.History) {
	x.Failure = err.Error()
	s.rep.Replay = fmt.Sprintf("%s --round %d", s.cfg.Replay, x.Number)
	id := guaranteeOf(err)
	if id == "" {
		s.rep.Trouble = x.Failure
		return
	}
	s.rep.Guarantee(id).Broken = x.Failure
	s.blameOthers(err)
	if id == ownGuarantee {
		lines := strings.Split(strings.TrimSuffix(x.Output, "\n"), "\n")
		fmt.Fprintf(s.cfg.Talk, "the program's output ends with:\n%s\n", strings.Join(lines[max(0, len(lines)-shownLines):], "\n"))
		return
	}
	if s.cfg.History == "" {
		return
	}
	if err := h.Save(s.cfg.History); err != nil {
		x.Failure += "\n" + err.Error()
		return
	}
	x.History = s.cfg.History
}

// blameOthers records each violation that is joined in err, or an earlier round would leave its guarantee kept.
func (s *storm) blameOthers(err error) {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		for _, part := range joined.Unwrap() {
			s.blameOthers(part)
		}
	} else if g := s.rep.Guarantee(guaranteeOf(err)); g != nil && g.Broken == "" {
		g.Broken = err.Error()
	}
}

// guaranteeOf returns the guarantee that an error violates, or "" for a failure of the test itself.
func guaranteeOf(err error) string {
	var c clientError
	switch {
	case errors.Is(err, errTwoWriters):
		return "P4"
	case errors.Is(err, check.ErrTorn):
		return "P3"
	case errors.Is(err, check.ErrNotDurable):
		return "P2"
	case named(err) != "":
		return named(err)
	case errors.Is(err, check.ErrNotLinearizable):
		return "P1"
	case errors.As(err, &c):
		return "P7"
	}
	return ""
}
