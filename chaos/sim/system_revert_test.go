package sim

import "testing"

// The metadata returns to an earlier state, and nobody says so. The stores prove it, and every volume comes back as it last was.
func TestSystemDisksReverted(t *testing.T) {
	sealed := three
	sealed.sealed = true
	for _, s := range []scenario{
		{"only chunks allocated", alone, []Fault{{At: 1, Kind: SystemRevert}}},
		{"snapshots taken and merged", sealed, []Fault{{At: 20, Kind: Snapshot}, {At: 80, Kind: SystemRevert}, {At: 120, Kind: Snapshot}, {At: 200, Kind: Remove}}},
		{"a rollback", apart, []Fault{{At: 20, Kind: Snapshot}, {At: 60, Kind: SystemRevert}, {At: 100, Kind: Snapshot}, {At: 220, Kind: RollBack}}},
		{"clones created", twins, []Fault{{At: 10, Kind: SystemRevert}, {At: 20, Kind: Snapshot}, {At: 100, Kind: Clone}, {At: 150, Kind: Use}}},
		{"grown and shrunk", three, []Fault{{At: 10, Kind: Resize}, {At: 60, Kind: Resize, Arg: 2}, {At: 100, Kind: SystemRevert}, {At: 140, Kind: Resize}, {At: 200, Kind: Resize, Arg: 2}}},
		{"replicas moved under other leaders", moves, []Fault{{At: 40, Kind: SystemRevert}, {At: 45, Kind: LeaderFalls, For: 300 * ms}, {At: 50, Kind: Drain, Host: 1, For: 300 * ms}}},
	} {
		t.Run(s.trap, func(t *testing.T) {
			for seed := uint64(1); seed <= 2; seed++ {
				if r := s.run(seed); r.Failure != nil {
					report(t, r)
				} else if r.Stats.Restores != 1 {
					t.Errorf("seed %d: the metadata was not reverted", seed)
				}
			}
		})
	}
}
