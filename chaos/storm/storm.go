// Package storm breaks a real cluster while clients use it, and says which guarantees it kept.
//
// Duty: a run in rounds, each with load, faults, rest and judgement; the cluster with its
// networks, disks and boots that can fail; and what clients do. Layer: F5. What happens when
// is chaos/scenario's and chaos/fault's, whether a history is possible chaos/check's, and
// how the outcome is told chaos/report's.
package storm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/cell"
	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/guest"
	"github.com/cairnstore/cairn/chaos/remote"
	"github.com/cairnstore/cairn/chaos/report"
	"github.com/cairnstore/cairn/chaos/scenario"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	minVolume  = 128 << 20
	storeSize  = "512M" // fills several times in a minute: space is won back all the while
	largeStore = "2G"   // where a guest has disks too

	areaBlocks = 2048
	areaBase   = 64<<20 - areaBlocks/2*check.BlockBytes // half of it on either side of a chunk's border

	conns, depth   = 2, 16
	clientsOfRound = 256 // numbers: for the load, and for what snapshots and clones do

	calmOps    = 1000 // answered after the last fault, before the load ends
	turnOps    = 300  // answered between two faults that come in turn
	turnTries  = 10   // of such a fault
	shortRound = 3 * time.Second
	moveWait   = 90 * time.Second
	healWait   = 3 * time.Minute
	judgeWait  = 5 * time.Minute
)

// Config describes a run.
type Config struct {
	Bin      string // the cairn binary; "": the environment's CAIRN_BIN
	Other    string // another build of it, for upgrades
	Scenario *scenario.Scenario
	Seed     uint64                  // decides what the scenario leaves open, and the load
	For      time.Duration           // under load, in all; 0: one round of each scenario
	Round    int                     // play this round alone, as a longer run would; 0: from the first on
	Rate     int                     // block operations a second; 0: as the scenario says
	Dir      string                  // of a run that may be continued, and then is; "": none
	Remote   *remote.Config          // the machines of a cluster that runs; nil: the run starts its own
	Faults   io.Writer               // gets each fault as a line of a script, which repeats them
	Talk     io.Writer               // gets remarks for the user
	Logs     func(text string) error // gets the daemons' logs when the run fails
	History  string                  // file for what the clients saw, when that is impossible
	Guest    guest.Image             // for scenarios with a guest
	Subject  string                  // what the report calls this build
	Replay   string                  // the command that does the same again, without --for and --round
}

// storm is a run.
type storm struct {
	cfg    Config
	rounds []*scenario.Scenario
	rep    *report.Report
	state  state
	rig    *rig
	teller *teller // nil: no guest yet
}

// Run breaks a cluster and reports what came of it. An error means that there is no report:
// the cluster did not start, or ctx ended. Nothing of the cluster runs on.
func Run(ctx context.Context, cfg Config) (_ *report.Report, err error) {
	s := &storm{cfg: cfg}
	if s.rounds, err = cfg.Scenario.Rounds(); err != nil {
		return nil, err
	}
	if err := s.possible(); err != nil {
		return nil, err
	}
	dir, leave, err := folder(cfg.Dir)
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

// play plays rounds until the time is over, or one fails.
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
	for ; rounds > 0; rounds-- {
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

// possible refuses what cannot be done here, before anything starts.
func (s *storm) possible() error {
	if s.cfg.Round < 0 || s.cfg.Rate < 0 {
		return status.Errorf(status.Invalid, "--round and --rate are numbers from 1 on")
	}
	if s.cfg.Round > 0 && s.cfg.Dir != "" {
		return status.Errorf(status.Invalid, "--round plays one round on a new cluster: leave --continue out")
	}
	if s.cfg.Remote != nil && s.cfg.Dir != "" {
		return status.Errorf(status.Invalid, "only a run with a cluster of its own is continued: leave --continue out")
	}
	for _, sc := range s.rounds {
		if s.cfg.Remote != nil {
			if err := possibleFar(sc); err != nil {
				return err
			}
			continue
		}
		if slices.ContainsFunc(sc.Script.Rules, func(r fault.Rule) bool { return strings.HasPrefix(r.Target, fault.KindSpine) }) {
			return status.Errorf(status.Invalid, "%s breaks spines: start `cairn net lab up`, and name its directory with --lab", sc.Name)
		}
		if sc.NeedsCell() && !cell.Inside() {
			return status.Errorf(status.Unsupported, "%s breaks networks, disks or power, which needs a cell of its own: run it by `cairn chaos run`", sc.Name)
		}
		names, nodes := map[string][]string{}, nodeNames(s.cfg.Scenario.Hosts, s.cfg.Scenario.Metas)
		for _, name := range nodes {
			kind, _, _ := strings.Cut(name, "-")
			names[kind] = append(names[kind], name)
		}
		if _, err := fault.NewScheduler(sc.Script, s.cfg.Seed, names); err != nil {
			return err
		}
		for _, r := range sc.Script.Rules {
			if r.Do == "upgrade" && s.cfg.Other == "" {
				return status.Errorf(status.Invalid, "%s starts nodes as another build: name its program with --other", sc.Name)
			}
			if r.Do == fault.Cut && namesOthers(r.How) && !slices.ContainsFunc(nodes, func(n string) bool { return isOf(n, r.How) }) {
				return status.Errorf(status.Invalid, "%q: the cluster has no %s", r, r.How)
			}
		}
		if _, ok := sc.Has("protocol"); ok && (sc.Does(lies...) || sc.Does(fault.Wipe)) {
			return status.Errorf(status.Invalid, "%s has the load protocol, which holds each store to its word, and disks that lie, fail or are replaced: play them apart", sc.Name)
		}
	}
	return nil
}

// newRig starts the cluster, or finds it.
func (s *storm) newRig(ctx context.Context, dir string) (*rig, error) {
	if s.cfg.Remote != nil {
		return reachRig(ctx, *s.cfg.Remote, dir)
	}
	sc, size := s.cfg.Scenario, storeSize
	for _, r := range s.rounds {
		if _, ok := r.Has("guest"); ok {
			size = largeStore
		}
	}
	return startRig(ctx, cluster.Config{Bin: s.cfg.Bin, Dir: dir, Hosts: sc.Hosts, Args: []string{"--store-size", size}}, sc.Metas, s.cfg.Other, s.cfg.Seed)
}

// begin sees that there is a cluster with the volume.
func (s *storm) begin(ctx context.Context, dir string) (err error) {
	if s.rig, err = s.newRig(ctx, dir); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.rig.close())
		}
	}()
	for _, sc := range s.rounds { // other machines have been heard of only now
		if _, err := fault.NewScheduler(sc.Script, s.cfg.Seed, s.rig.targets()); err != nil {
			return err
		}
	}
	if _, err := s.rig.ShowVolume(ctx, s.rig.volume()); err != nil { // else the run goes on
		sc := s.cfg.Scenario
		create := []string{"volume", "create", s.rig.volume(), "--size", fmt.Sprint(sc.Bytes), "--replicas", fmt.Sprint(sc.Copies)}
		if sc.Encrypted {
			create = append(create, "--encrypt")
		}
		if _, err := s.rig.Cairn(ctx, create...); err != nil {
			return err
		}
	}
	if s.rig.far != nil {
		fmt.Fprintf(s.cfg.Faults, "# the names of this run's volumes begin with %s\n", s.rig.prefix)
	}
	return nil
}

// end stops the cluster, or takes the volume out of one that is not the run's.
func (s *storm) end(ctx context.Context, failure error) (err error) {
	failed := (s.rep.Verdict == report.Failed || failure != nil) && ctx.Err() == nil
	switch {
	case s.rig.far == nil && failed:
		err = s.rig.handLogs(s.cfg.Logs)
	case s.rig.far == nil:
	case s.rep.Verdict == report.Failed && s.rep.Trouble == "":
		fmt.Fprintf(s.cfg.Talk, "the volume %s stays, to be looked at\n", s.rig.volume())
	default:
		err = s.rig.far.removeVolume(context.WithoutCancel(ctx))
	}
	return errors.Join(err, s.rig.close())
}
