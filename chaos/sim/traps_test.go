// This file holds hand-written fault sequences ("traps") for the hard cases of the protocol.

package sim

import (
	"testing"
	"time"
)

// scenario is one trap: a fault sequence that is repeated during a run.
type scenario struct {
	trap   string
	shape  shape
	faults []Fault // At is relative to the start of each round
}

var (
	three = shape{hosts: 3, replicas: 3, local: true, flushes: 9, zeros: 10}
	apart = shape{hosts: 3, replicas: 3, flushes: 2, zeros: 10}
	rare  = shape{hosts: 3, replicas: 3, local: true, flushes: 0, zeros: 10}
	trims = shape{hosts: 3, replicas: 3, flushes: 9, zeros: 40}
	moves = shape{hosts: 4, replicas: 3, flushes: 25, zeros: 10, grace: time.Second}
	alone = shape{hosts: 3, replicas: 1, flushes: 25, zeros: 10}
	twins = shape{hosts: 3, replicas: 2, flushes: 2, zeros: 10}
	rots  = shape{hosts: 3, replicas: 3, flushes: 9, zeros: 10, rot: true, victim: 1}
)

var scenarios = []scenario{
	{"a writer dies with writes in flight", three, []Fault{{At: 20, Kind: KillHost, Host: 0, For: 900 * ms}, {At: 60, Kind: KillHost, Host: 1, For: 900 * ms}, {At: 100, Kind: KillHost, Host: 2, For: 900 * ms}}},
	{"blocks only the dead writer's replica had", three, []Fault{{At: 10, Kind: SlowNet, For: 3000 * ms, Gate: 0, Host: 1}, {At: 20, Kind: Isolate, Host: 0, Gate: 1, For: 4000 * ms, Arg: 300}}},
	{"a fenced writer that still reads", three, []Fault{{At: 20, Kind: Isolate, Host: 0, Gate: 1, For: 15000 * ms}, {At: 90, Kind: Isolate, Host: 1, Gate: 2, For: 15000 * ms}}},
	{"reads without metadata", apart, []Fault{{At: 10, Kind: LeaderFalls, For: 40000 * ms}, {At: 100, Kind: Reset, Host: 1, Gate: 0}, {At: 140, Kind: CutMeta, Gate: 0, For: 9000 * ms, Arg: 1}, {At: 150, Kind: Partition, Host: 0, Gate: 1, For: 9000 * ms}, {At: 150, Kind: Takeover, Gate: 1}}},
	{"acknowledging before an exclusion is committed", three, []Fault{{At: 20, Kind: LeaderFalls, For: 2000 * ms}, {At: 21, Kind: KillStore, Host: 2, For: 3000 * ms}, {At: 24, Kind: KillGate, Host: 0, For: 2000 * ms}}},
	{"a joiner counts only when it has everything", apart, []Fault{{At: 10, Kind: KillStore, Host: 1, For: 400 * ms}, {At: 40, Kind: KillStore, Host: 2, For: 400 * ms}}},
	{"a store's disk is lost undetected", apart, []Fault{{At: 40, Kind: Amnesia, Host: 1, For: 1 * ms}, {At: 200, Kind: Amnesia, Host: 2, For: 1 * ms}}},
	{"a host is restored from an old image undetected", apart, []Fault{{At: 90, Kind: OldCopy, Host: 1, For: 1 * ms}, {At: 200, Kind: OldCopy, Host: 2, For: 1 * ms}}},
	{"an epoch is used only once it is durable", rare, []Fault{{At: 20, Kind: Takeover, Gate: 1}, {At: 21, Kind: PowerAll, For: 300 * ms}, {At: 40, Kind: Takeover, Gate: 2}}},
	{"writes of a fenced writer arrive late", apart, []Fault{{At: 20, Kind: CutMeta, Gate: 0, For: 16000 * ms}, {At: 21, Kind: Takeover, Gate: 1}, {At: 130, Kind: CutMeta, Gate: 1, For: 16000 * ms}, {At: 131, Kind: Takeover, Gate: 2}}},
	{"a connection's requests arrive after it was given up", apart, []Fault{{At: 10, Kind: DeafStore, Host: 1, Gate: 0, For: 1600 * ms}, {At: 14, Kind: Reset, Host: 2, Gate: 0}, {At: 15, Kind: Takeover, Gate: 0}}},
	{"a late exclusion of a fenced writer", apart, []Fault{{At: 20, Kind: CutMeta, Gate: 0, For: 3000 * ms}, {At: 22, Kind: KillStore, Host: 2, For: 500 * ms}, {At: 23, Kind: Takeover, Gate: 1}}},
	{"a dropped tombstone", trims, []Fault{{At: 80, Kind: KillStore, Host: 1, For: 5 * ms}, {At: 150, Kind: KillStore, Host: 2, For: 5 * ms}}},
	{"an in-sync member loses power before the durable version", rare, []Fault{{At: 20, Kind: PowerHost, Host: 1, For: 1 * ms}, {At: 60, Kind: PowerHost, Host: 2, For: 1 * ms}, {At: 61, Kind: KillGate, Host: 0, For: 500 * ms}}},
	{"only members that lost power are left", rare, []Fault{{At: 60, Kind: KillHost, Host: 0, For: 4000 * ms}, {At: 60, Kind: PowerHost, Host: 1, For: 1 * ms}, {At: 60, Kind: PowerHost, Host: 2, For: 1 * ms},
		{At: 160, Kind: KillHost, Host: 1, For: 4000 * ms}, {At: 160, Kind: PowerHost, Host: 2, For: 1 * ms}, {At: 160, Kind: PowerHost, Host: 0, For: 1 * ms}}},
	{"every in-sync replica loses power under load", rare, []Fault{{At: 60, Kind: PowerHost, Host: 0, For: 1 * ms}, {At: 60, Kind: PowerHost, Host: 1, For: 1 * ms}, {At: 60, Kind: PowerHost, Host: 2, For: 1 * ms}}},
	{"members change under a flush", three, []Fault{{At: 20, Kind: HangDisk, Host: 1, For: 300 * ms}, {At: 20, Kind: KillHost, Host: 2, For: 1500 * ms}, {At: 20, Kind: Survivor, For: 800 * ms, Arg: 256},
		{At: 140, Kind: HangDisk, Host: 2, For: 300 * ms}, {At: 140, Kind: KillHost, Host: 0, For: 1500 * ms}, {At: 140, Kind: Survivor, For: 800 * ms, Arg: 256}}},
	{"reading a write in flight", three, []Fault{{At: 20, Kind: HangDisk, Host: 1, For: 700 * ms}, {At: 24, Kind: KillHost, Host: 0, For: 700 * ms}}},
	{"writes in parts of a block", three, []Fault{{At: 20, Kind: SlowDisk, Host: 0, For: 900 * ms, Arg: 9}, {At: 60, Kind: KillGate, Host: 0, For: 100 * ms}}},
	{"a failed sync ends the store", apart, []Fault{{At: 20, Kind: DiskError, Host: 1, For: 600 * ms}, {At: 70, Kind: DiskError, Host: 2, For: 600 * ms}}},
	{"a failed sync leaves clean pages in the cache", alone, []Fault{{At: 20, Kind: DiskError, Host: 0, For: 100 * ms}, {At: 70, Kind: DiskError, Host: 0, For: 100 * ms}, {At: 120, Kind: DiskError, Host: 0, For: 100 * ms},
		{At: 170, Kind: DiskError, Host: 0, For: 100 * ms}, {At: 220, Kind: PowerHost, Host: 0, For: 100 * ms}}},
	{"power fails right after a flush", three, []Fault{{At: 20, Kind: PowerFlush, For: 800 * ms}, {At: 120, Kind: Survivor, For: 800 * ms, Arg: 256}}},
	{"the metadata leader fails with an unknown outcome", three, []Fault{{At: 20, Kind: KillStore, Host: 1, For: 600 * ms}, {At: 20, Kind: LeaderFalls, For: 200 * ms}, {At: 22, Kind: Echo, For: 3000 * ms}, {At: 40, Kind: LeaderFalls, For: 200 * ms}}},
	{"double attach", apart, []Fault{{At: 20, Kind: Takeover, Gate: 1}, {At: 22, Kind: Takeover, Gate: 2}, {At: 60, Kind: Takeover, Gate: 0}}},
	{"corruption on one disk", rots, []Fault{{At: 20, Kind: BitFlip, Host: 1, Arg: 77 << 20}, {At: 40, Kind: Misdirected, Host: 1}, {At: 60, Kind: LostWrite, Host: 1}, {At: 140, Kind: KillStore, Host: 1, For: 5 * ms}}},
	{"rebuild racing writes", moves, []Fault{{At: 10, Kind: Drain, Host: 0, For: 100 * ms}, {At: 10, Kind: SlowNet, Host: 3, Gate: 1, For: 900 * ms, Arg: 5}, {At: 14, Kind: Survivor, For: 300 * ms, Arg: 256}, {At: 30, Kind: Drain, Host: 1, For: 100 * ms}, {At: 34, Kind: Survivor, For: 300 * ms, Arg: 512}}},
	{"the target of a rebuild fails", moves, []Fault{{At: 10, Kind: Drain, Host: 0, For: 200 * ms}, {At: 12, Kind: LeaderFalls, For: 800 * ms}, {At: 12, Kind: PowerHost, Host: 3, For: 1 * ms}, {At: 20, Kind: Drain, Host: 2, For: 200 * ms}, {At: 21, Kind: LeaderFalls, For: 400 * ms}, {At: 22, Kind: Reset, Host: 0, Gate: 1}}},
	{"a volume is handed over", three, []Fault{{At: 10, Kind: HandOver, Gate: 1}, {At: 10, Kind: LeaderFalls, For: 200 * ms}, {At: 11, Kind: Isolate, Host: 0, Gate: 1, For: 6000 * ms, Arg: 300},
		{At: 80, Kind: HandOver, Gate: 2}, {At: 80, Kind: LeaderFalls, For: 200 * ms}, {At: 81, Kind: Isolate, Host: 1, Gate: 2, For: 6000 * ms, Arg: 300},
		{At: 150, Kind: HandOver, Gate: 0}, {At: 150, Kind: LeaderFalls, For: 200 * ms}, {At: 151, Kind: Isolate, Host: 2, Gate: 0, For: 6000 * ms, Arg: 300}}},
	{"the last good replica fails while the other has no power", twins, []Fault{{At: 20, Kind: PowerHost, Host: 1, For: 2500 * ms}, {At: 23, Kind: KillStore, Host: 0, For: 900 * ms},
		{At: 80, Kind: PowerHost, Host: 2, For: 2500 * ms}, {At: 84, Kind: KillStore, Host: 1, For: 900 * ms},
		{At: 150, Kind: PowerHost, Host: 0, For: 2500 * ms}, {At: 155, Kind: KillStore, Host: 2, For: 900 * ms}}},
	{"stores without free space", apart, []Fault{{At: 60, Kind: FullDisk, Host: 0, For: 3000 * ms, Arg: 1}, {At: 61, Kind: FullDisk, Host: 1, For: 4000 * ms, Arg: 1}, {At: 62, Kind: FullDisk, Host: 2, For: 5000 * ms, Arg: 1},
		{At: 90, Kind: KillStore, Host: 1, For: 300 * ms}, {At: 120, Kind: Takeover, Gate: 1}}},
	{"a snapshot between two backups is deleted", three, []Fault{{At: 20, Kind: Snapshot}, {At: 140, Kind: Snapshot}, {At: 235, Kind: Remove, Arg: 1}, {At: 236, Kind: Backup, Arg: 1}, {At: 240, Kind: Backup, Arg: 1}, {At: 245, Kind: Backup, Arg: 1}}},
	{"a layer is merged while one store is slow", three, []Fault{{At: 20, Kind: Snapshot}, {At: 120, Kind: SlowDisk, Host: 1, For: 900 * ms, Arg: 9}, {At: 121, Kind: Remove, Arg: 1}}},
	{"a detach while a replica is offline", apart, []Fault{{At: 20, Kind: DiskError, Host: 1, For: 600 * ms}, {At: 22, Kind: Handover}, {At: 22, Kind: KillStore, Host: 2, For: 300 * ms}}},
}

// TestTraps runs each trap with several seeds. CAIRN_SIM_SEED and CAIRN_SIM_SEEDS choose others.
func TestTraps(t *testing.T) {
	seeds := 8
	if testing.Short() {
		seeds = 2
	}
	for _, s := range scenarios {
		t.Run(s.trap, func(t *testing.T) {
			met := 0
			for i := range envInt("CAIRN_SIM_SEEDS", seeds) {
				r := s.run(uint64(envInt("CAIRN_SIM_SEED", 1) + i))
				if met += r.Stats.FaultCount(); r.Failure != nil {
					report(t, r)
					return
				}
			}
			if met == 0 {
				t.Error("none of its faults happened")
			}
		})
	}
}

// run repeats the scenario's faults throughout a run.
func (s scenario) run(seed uint64) *Result {
	const steps, round = 1000, 250
	if s.shape.grace == 0 {
		s.shape.grace = time.Hour
	}
	cfg := Config{Seed: seed, Steps: steps, Faults: []Fault{}, shape: &s.shape}
	for at := 0; at < steps; at += round {
		for _, f := range s.faults {
			f.At += at
			f.Arg += uint64(at) << 21
			cfg.Faults = append(cfg.Faults, f)
		}
	}
	return Run(cfg)
}
