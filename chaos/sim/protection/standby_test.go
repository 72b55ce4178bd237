package protection

import (
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chaos/sim/metarig"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
)

// moves hands a VM around among three sites, while workers crash and backups vanish. Administrators act
// between any two steps of a worker. Only even seeds use --force.
type moves struct {
	*testing.T
	seed    uint64
	rng     *rand.Rand
	sites   []*metarig.Site
	stored  []metarig.Backup
	made    map[int]bool            // the values that have ever been in a backup
	last    int                     // the latest write of any guest
	own     map[*metarig.Site][]int // each site's last write before each of its demotions
	reached map[string]int
}

func TestStandbySeeds(t *testing.T) { testStandbySeeds(t, 10) }

func TestLongStandbySeeds(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testStandbySeeds(t, 200)
}

func testStandbySeeds(t *testing.T, n uint64) {
	reached := map[string]int{}
	all := forSeeds(n, func(seed uint64) {
		m := &moves{T: t, seed: seed, rng: rand.New(rand.NewPCG(seed, 5)), made: map[int]bool{}, own: map[*metarig.Site][]int{}, reached: reached}
		m.sites = []*metarig.Site{metarig.NewSite(m.fail, "a", &m.stored, "d1", "d2"), metarig.NewSite(m.fail, "b", &m.stored), metarig.NewSite(m.fail, "c", &m.stored)}
		for range 80 {
			for _, s := range m.sites {
				s.Before = func() error { return m.interfere(s) }
				s.Work(time.Minute)
				m.act(s)
			}
		}
	})
	t.Log(reached)
	for _, what := range []string{"planned promotion", "promotion during an update", policy.StandbySplitBrain, "removal"} {
		if all && reached[what] == 0 {
			t.Errorf("no seed has reached %q", what)
		}
	}
}

func (m *moves) fail(format string, args ...any) {
	m.Fatalf("CAIRN_BACKUP_SEED=%d: "+format, append([]any{m.seed}, args...)...)
}

func (m *moves) interfere(s *metarig.Site) error {
	switch m.rng.IntN(16) {
	case 0:
		return metarig.ErrCrash
	case 1:
		return errors.New("the stores are full")
	case 2, 3, 4:
		m.act(s)
	}
	return nil
}

func (m *moves) act(s *metarig.Site) {
	m.check(s)
	defer s.Standby() // the leader must be able to assess every state
	forces, was, before := m.seed%2 == 0, s.Standby(), s.Contents("")["d1"]
	m.reached[was.GetState()]++
	switch n := m.rng.IntN(40); {
	case n < 6:
		to := m.sites[m.rng.IntN(len(m.sites))].ID
		if forces && n < 3 {
			to = ""
		}
		if active := s.VM().GetOwner() == ""; s.Demote(to) == nil && active {
			m.own[s] = append(m.own[s], before)
		}
	case n < 18:
		if force := forces && n == 6; s.Promote(force) == nil && !was.Standby.Active {
			if point := was.Point.GetName(); !maps.Equal(s.Contents(""), s.Contents(point)) {
				m.fail("site %s has promoted %v, and its point has %v", s.ID, s.Contents(""), s.Contents(point))
			}
			if !force {
				m.reached["planned promotion"]++
			} else if state.TaskByID(s.KV, was.Standby.Task).GetKind() == policy.UpdateKind {
				m.reached["promotion during an update"]++
			}
		}
	case n == 18 && len(m.stored) > 0:
		i := m.rng.IntN(len(m.stored))
		m.stored = slices.Delete(m.stored, i, i+1)
	case n == 19 && was.GetState() != policy.StandbyDemoting && s.Remove() == nil:
		m.own[s] = nil
		m.reached["removal"]++
	case s.Write(m.last + 1):
		if !forces && before != m.last {
			m.fail("a guest at site %s finds write %d, and the last one was %d", s.ID, before, m.last)
		}
		if m.last++; n%2 == 0 {
			s.BackUp("")
		}
	}
}

// check requires that each point equals one backup on all disks, and that no demotion has lost a write.
func (m *moves) check(s *metarig.Site) {
	for _, b := range m.stored {
		m.made[b.Data["d1"]] = true
	}
	if s.VM() == nil {
		return
	}
	kept := map[int]bool{s.Contents("")["d1"]: true}
	for _, snap := range state.VMSnapshots(s.KV, s.VM()) {
		data := s.Contents(snap.Name)
		if kept[data["d1"]] = true; len(data) != 2 || data["d1"] != data["d2"] || snap.Owner == policy.Owner("p") && !m.made[data["d1"]] {
			m.fail("snapshot %s at site %s has %v, which equals no backup", snap.Name, s.ID, data)
		}
	}
	if s.VM().Owner == "" { // a demotion that was undone before its snapshot has left the data to the guest
		m.own[s] = slices.DeleteFunc(m.own[s], func(value int) bool { return value == s.Contents("")["d1"] })
	}
	for _, value := range m.own[s] {
		if !kept[value] {
			m.fail("site %s has discarded write %d", s.ID, value)
		}
	}
}
