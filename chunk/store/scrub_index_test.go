package store

import "testing"

func (x *sparseStore) scrub() {
	x.t.Helper()
	if err := x.s.StartScrub(0, maxPace); err != nil {
		x.t.Fatal(err)
	}
	x.until("the scrub has ended", func() bool { return x.s.Resting() || x.s.IndexDamaged() })
}

func TestScrubFindsADamagedIndexPage(t *testing.T) {
	x := newIndexed(t)
	if x.scrub(); x.s.IndexDamaged() {
		t.Fatal("an intact index counts as damaged")
	}
	x.evictAll()
	x.d.Flip(x.s.chunkOf(1, 2, 0).regions[1].blob.off+2, 1)
	if x.scrub(); !x.s.IndexDamaged() {
		t.Fatal("the damage is not found")
	}
	x.open()
	x.verify()
}

func TestScrubRepairsTheIndexFromMemory(t *testing.T) {
	for name, at := range map[string]func(*Store) int64{
		"cached page": func(s *Store) int64 { return s.chunkOf(1, 1, 0).regions[0].blob.off + 2 },
		"journal":     func(s *Store) int64 { return s.journal.pieces[0].off },
		"manifest":    func(s *Store) int64 { return s.roots[0].manifest.off },
	} {
		t.Run(name, func(t *testing.T) {
			x := newIndexed(t)
			x.s.LimitMemory(1<<30, 1<<30)
			x.verify()
			x.d.Flip(at(x.s), 1)
			if x.scrub(); name == "cached page" && x.s.ChecksumErrors() != 1 {
				t.Errorf("%d checksum errors", x.s.ChecksumErrors())
			}
			x.cfg.Rebuilding = func(int, int) { t.Fatal("the index is rebuilt") }
			x.open()
			x.verify()
		})
	}
}
