package sim

import (
	"testing"
	"time"
)

// rotations returns a trap that rotates snapshots every 25 operations, with more faults on top.
func rotations(s shape, faults ...Fault) scenario {
	var all []Fault
	for at := range 250 {
		if at%25 == 24 {
			all = append(all, Fault{At: at, Kind: Rotate, Arg: uint64(at / 125)})
		}
		for _, f := range faults {
			if f.At == at {
				all = append(all, f)
			}
		}
	}
	return scenario{shape: s, faults: all}
}

// runRotations runs a trap with a few seeds, and with more until one merges downward. It returns the
// counts of the merges. CAIRN_SIM_SEED chooses the first seed.
func runRotations(t *testing.T, s scenario) (sum Stats) {
	t.Helper()
	least := uint64(envInt("CAIRN_SIM_ROTATIONS", 3))
	for seed := uint64(0); seed < least || sum.MergedDown == 0 && seed < 3*least; seed++ {
		r := s.run(seed + uint64(envInt("CAIRN_SIM_SEED", 1)))
		if r.Failure != nil {
			report(t, r)
		}
		sum.MergedDown += r.Stats.MergedDown
		sum.MergedAway += r.Stats.MergedAway
	}
	t.Logf("%d merges downward, %d without a member", sum.MergedDown, sum.MergedAway)
	return sum
}

func TestRotationMergesDown(t *testing.T) {
	s := rotations(trims, Fault{At: 80, Kind: PowerAll, For: 100 * ms}, Fault{At: 130, Kind: SlowDisk, Host: 1, For: 900 * ms, Arg: 9},
		Fault{At: 155, Kind: Takeover, Gate: 1}, Fault{At: 190, Kind: Backup, Arg: 1}, Fault{At: 205, Kind: OldCopy, Host: 2, For: ms})
	if sum := runRotations(t, s); sum.MergedDown == 0 {
		t.Error("no layer was merged downward")
	}
}

func TestRotationGoesOnWithoutAMember(t *testing.T) {
	s := rotations(apart, Fault{At: 30, Kind: KillStore, Host: 2, For: 4 * time.Second}, Fault{At: 140, Kind: Reset, Host: 1})
	if sum := runRotations(t, s); sum.MergedAway == 0 || sum.MergedDown == 0 {
		t.Error("no layer was merged without a member, or none downward")
	}
}

// The member's disk is slow, so that snapshots are deleted while it joins.
func TestRotationDuringAJoin(t *testing.T) {
	s := rotations(apart, Fault{At: 30, Kind: KillStore, Host: 2, For: 400 * ms}, Fault{At: 31, Kind: SlowDisk, Host: 2, For: 2 * time.Second, Arg: 30},
		Fault{At: 150, Kind: KillStore, Host: 2, For: 200 * ms})
	if sum := runRotations(t, s); sum.MergedAway == 0 {
		t.Error("no layer was merged without a member")
	}
}

// The restored metadata knows none of the merges, and lists a store that has missed them.
func TestRotationBeforeAMetadataRestore(t *testing.T) {
	s := rotations(moves, Fault{At: 10, Kind: MetaRestore}, Fault{At: 110, Kind: KillStore, Host: 1, For: 3 * time.Second})
	if sum := runRotations(t, s); sum.MergedDown == 0 {
		t.Error("no layer was merged downward")
	}
}
