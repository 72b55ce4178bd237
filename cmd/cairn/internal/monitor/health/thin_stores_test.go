package health

import "testing"

func TestSpaceOfThinStores(t *testing.T) {
	for _, c := range []struct {
		name                        string
		rooms                       []uint64
		systems                     []fileSystem
		below                       bool
		usable, effective, writable uint64
	}{
		{"large file systems", []uint64{800, 800, 800}, []fileSystem{{1, 900}, {2, 900}, {3, 900}}, false, 2700, 900, 800},
		{"small ones", []uint64{200, 200, 200}, []fileSystem{{1, 200}, {2, 200}, {3, 200}}, true, 900, 300, 200},
		{"those of older hosts", []uint64{200, 200, 0}, []fileSystem{{}, {}, {}}, true, 700, 100, 0},
		{"one for all hosts", []uint64{800, 800, 800}, []fileSystem{{1, 900}, {1, 903}, {1, 900}}, false, 1200, 400, 300},
		{"a store that needs less than its share", []uint64{800, 100, 800}, []fileSystem{{1, 900}, {1, 900}, {1, 900}}, false, 1900, 500, 100},
	} {
		hosts := hostsWithRoom(c.rooms...)
		for i := range hosts {
			s := &hosts[i].Stores[0]
			s.Live, s.Used, s.fs, s.below = 100, 100, c.systems[i], c.below
		}
		got := SpaceOf(hosts)
		if capacity := 3000 - Unbacked(hosts); capacity < c.usable || capacity > c.usable*10/9 {
			t.Errorf("%s: the capacity is %d", c.name, capacity)
		}
		if at := got.ByReplicas[2]; got.Usable != c.usable || at.Effective != c.effective || at.Writable != c.writable || *hosts[0].Stores[0].Room != c.rooms[0] {
			t.Errorf("%s: %+v", c.name, got)
		}
	}
}
