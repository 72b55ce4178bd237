// Package storm injects faults into a real cluster under client load and reports which guarantees
// held. It implements `cairn chaos run`.
//
// A run consists of rounds, each with load and faults, recovery, and checks. This package provides
// the client loads, and chaos/cluster the cluster with its faults. Packages
// chaos/storm/scenario and chaos/fault define the schedule, chaos/check verifies histories, and
// chaos/storm/report presents the result.
package storm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/storm/remote"
	"github.com/cairnstore/cairn/chaos/storm/report"
	"github.com/cairnstore/cairn/chaos/storm/scenario"
)

const (
	minVolume  = 128 << 20
	storeSize  = 512 << 20 // fills several times a minute, so that compaction runs constantly
	largeStore = 2 << 30   // for scenarios with a guest, which needs disks too

	areaBlocks = 2048
	areaBase   = 64<<20 - areaBlocks/2*check.BlockBytes // the area straddles a chunk boundary

	conns, depth   = 2, 16
	clientsOfRound = 256 // client numbers per round, for the load, snapshots and clones

	calmOps    = 1000 // operations after the last fault, before the load ends
	turnOps    = 300  // operations between two sequential faults
	turnTries  = 10   // attempts per sequential fault
	shortRound = 3 * time.Second
	moveWait   = 90 * time.Second
	healWait   = 3 * time.Minute
	judgeWait  = 5 * time.Minute
)

// Config describes a run.
type Config struct {
	Bin      string // the cairn binary; "" means $CAIRN_BIN
	Other    string // another build, for upgrades
	Scenario *scenario.Scenario
	Seed     uint64                  // seeds the scenario's random choices and the load
	For      time.Duration           // total time under load; 0 means one round of each scenario
	Round    int                     // play only this round of a longer run; 0 plays from the first
	Rate     int                     // block operations per second; 0 uses the scenario's rate
	Dir      string                  // directory of a run to start or continue in slices; "" for a one-off run
	Remote   *remote.Config          // the machines of an existing cluster; nil starts a new one
	Faults   io.Writer               // receives the run as a scenario that repeats it
	Talk     io.Writer               // receives messages for the user
	Logs     func(text string) error // receives the daemons' logs if the run fails
	History  string                  // file for the clients' history if a check fails
	Guest    guest.Image             // for scenarios with a guest
	Subject  string                  // the name of this build in the report
	Replay   string                  // the command that repeats the run, without --for and --round
}

// storm is the state of a run.
type storm struct {
	cfg    Config
	rounds []*scenario.Scenario
	rep    *report.Report
	state  state
	rig    *rig
	teller *teller // nil until a scenario needs a guest
}

// Run tests a cluster and returns the report. An error means that there is no report, because the
// cluster did not start or ctx ended. Run leaves no process of its own cluster behind.
func Run(ctx context.Context, cfg Config) (_ *report.Report, err error) {
	s := &storm{cfg: cfg}
	if s.rounds, err = cfg.Scenario.Rounds(); err != nil {
		return nil, err
	}
	if err := cfg.Check(); err != nil {
		return nil, err
	}
	dir, leave, err := runDir(cfg.Dir)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, leave()) }()
	if err := s.load(dir); err != nil {
		return nil, err
	}
	if err := s.begin(ctx, filepath.Join(dir, clusterDir)); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.end(ctx, err)) }()
	if err := s.play(ctx); err != nil {
		return nil, err
	}
	return s.rep, nil
}

// play plays rounds until the time is up or one fails.
func (s *storm) play(ctx context.Context) error {
	if err := s.rig.serveBy(ctx, s.rig.Names(fault.KindHost)[0]); err != nil {
		return err
	}
	left, rounds := s.cfg.For, math.MaxInt
	if left == 0 {
		left, rounds = math.MaxInt64, len(s.rounds)
	}
	if s.cfg.Round > 0 {
		s.state.Round, rounds = s.cfg.Round-1, 1
	}
	s.announce()
	for i := range rounds {
		if i > 0 {
			fmt.Fprintln(s.cfg.Faults, "round")
		}
		x, err := s.round(ctx, left)
		if err == nil {
			err = s.save()
		}
		if err != nil {
			return err
		}
		if left -= time.Duration(x.LengthMs) * time.Millisecond; left < shortRound || x.Failure != "" {
			break
		}
	}
	return nil
}

// newRig starts the cluster or connects to a remote one.
func (s *storm) newRig(ctx context.Context, dir string) (*rig, error) {
	if s.cfg.Remote != nil {
		return reachRig(ctx, *s.cfg.Remote, dir)
	}
	cfg, size := s.cfg.clusterFor(s.rounds...), uint64(storeSize)
	for _, r := range s.rounds {
		if _, ok := r.Has("guest"); ok {
			size = max(size, largeStore)
		}
		if _, ok := r.Has("exec"); ok { // the program may fill its volume, and compaction needs room
			size = max(size, storeSize+2*s.cfg.Scenario.Bytes)
		}
	}
	cfg.Dir, cfg.Args = dir, []string{"--store-size", fmt.Sprint(size)}
	return startRig(ctx, cfg)
}

// begin sets up the cluster and the volume.
func (s *storm) begin(ctx context.Context, dir string) (err error) {
	if s.rig, err = s.newRig(ctx, dir); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.rig.close())
		}
	}()
	for _, sc := range s.rounds { // the nodes of a remote cluster are known only now
		if _, err := fault.NewScheduler(sc.Script, s.cfg.Seed, s.rig.targets()); err != nil {
			return err
		}
	}
	if _, err := s.rig.ShowVolume(ctx, s.rig.volume()); err != nil { // a continued run already has it
		if _, err := s.rig.Cairn(ctx, s.createVolume(s.rig.volume())...); err != nil {
			return err
		}
	}
	return nil
}

// createVolume returns the command that creates a volume as the scenario describes it.
func (s *storm) createVolume(name string) []string {
	sc := s.cfg.Scenario
	create := []string{"volume", "create", name, "--size", fmt.Sprint(sc.Bytes), "--replicas", fmt.Sprint(sc.Copies)}
	if sc.Encrypted {
		create = append(create, "--encrypt")
	}
	return create
}

// announce prints the lines that the rounds of the output share.
func (s *storm) announce() {
	var asked []string
	for _, g := range s.rep.Guarantees {
		if g.Asked && g.ID != ownGuarantee {
			asked = append(asked, g.ID)
		}
	}
	fmt.Fprint(s.cfg.Faults, s.cfg.Scenario.RunLines(s.cfg.Seed+uint64(s.state.Round), asked))
	if s.rig.remote != nil {
		fmt.Fprintf(s.cfg.Faults, "# the names of this run's volumes start with %s\n", s.rig.prefix)
	}
}

// end stops the cluster, or removes the volume from a remote one.
func (s *storm) end(ctx context.Context, failure error) (err error) {
	failed := (s.rep.Verdict == report.Failed || failure != nil) && ctx.Err() == nil
	switch {
	case s.rig.remote == nil && failed:
		err = s.rig.handLogs(s.cfg.Logs)
	case s.rig.remote == nil:
	case s.rep.Verdict == report.Failed && s.rep.Trouble == "":
		fmt.Fprintf(s.cfg.Talk, "the volume %s was kept for analysis\n", strings.Join(s.rig.volumes(), " and "))
	default: // the other loads remove their own volumes
		for _, name := range s.rig.volumes() {
			err = errors.Join(err, s.rig.removeVolume(context.WithoutCancel(ctx), name))
		}
	}
	return errors.Join(err, s.rig.close())
}
