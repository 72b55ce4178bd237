package volume

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

type fixedPaces struct {
	period  time.Duration
	capped  bool
	charged map[ids.StoreID]int
}

func (p *fixedPaces) MayCopy(time.Duration, ids.StoreID, ids.StoreID) (int64, bool) {
	return 16 << 20, !p.capped
}
func (p *fixedPaces) Copied(_ time.Duration, s ids.StoreID, n int) { p.charged[s] += n }
func (p *fixedPaces) ComparePeriod() time.Duration                 { return p.period }

func (w *world) setPaces(period time.Duration) *fixedPaces {
	p := &fixedPaces{period: period, charged: map[ids.StoreID]int{}}
	w.e.cfg.Paces, w.e.compareAt = p, 0
	return p
}

// lostInLastChunk attaches a volume of four chunks again, after store 1 has lost a write in the last.
func lostInLastChunk(t *testing.T, change func(*pb.Volume)) *world {
	const perChunk = testChunk / ids.BlockSize
	w := filled(t, 1, 1)
	for c := range uint64(4) {
		w.write(c*perChunk, 7)
		w.until("written", w.idle)
	}
	change(w.vol)
	w.attach()
	w.until("serving", func() bool { return w.e.state == Serving })
	delete(w.stores[1].blocks, w.key(3*perChunk))
	return w
}

func TestCompareResumesWhereMetadataSays(t *testing.T) {
	w := lostInLastChunk(t, func(v *pb.Volume) { v.Comparison = &pb.Comparison{Passes: 5, Next: 3} })
	w.until("one chunk is compared", func() bool { return w.e.Compared() != nil })
	if c := w.e.Compared(); w.e.Stale() != 1 || c.Passes != 6 || c.Next != 0 {
		w.fail("%d lost blocks were found, and the position is %v", w.e.Stale(), c)
	}
}

func TestCompareFinishesWithinItsPeriod(t *testing.T) {
	w := lostInLastChunk(t, func(*pb.Volume) {})
	w.setPaces(4 * time.Second)
	if w.settleFor(4 * time.Second); w.e.Stale() != 1 || w.e.Compared().GetPasses() == 0 {
		w.fail("%d lost blocks were found, and the position is %v", w.e.Stale(), w.e.Compared())
	}
	const week, chunks = 7 * 24 * time.Hour, 16 << 20 // a PiB
	w.setPaces(week)
	if w.e.chunks.count = chunks; w.e.comparePause()*chunks > week/2 {
		t.Errorf("a pass takes %v", w.e.comparePause()*chunks)
	}
}

func TestMaintenanceSessionCompletesAnOverduePass(t *testing.T) {
	w := lostInLastChunk(t, func(*pb.Volume) {})
	w.e.compared.resume(&pb.Volume{Maintenance: true, AttachedUnixNs: int64(time.Hour)})
	w.until("no damage is listed", func() bool { return !w.e.healing() })
	if w.setPaces(3 * time.Hour); w.e.Info().Healing {
		w.fail("the session stays for a pass that is not due")
	}
	w.setPaces(2 * time.Hour)
	if w.settleFor(3 * time.Second); w.e.Stale() != 1 || !w.e.Info().Healing {
		w.fail("%d lost blocks were found, or the session ends before metadata knows", w.e.Stale())
	}
	w.vol.Comparison = w.e.Compared()
	if w.step(&Refresh{Volume: w.known()}); w.e.Info().Healing {
		w.fail("the session stays after %v", w.vol.Comparison)
	}
}

func TestCopyWaitsForItsStoresAndChargesBoth(t *testing.T) {
	w := lostInLastChunk(t, func(*pb.Volume) {})
	p := w.setPaces(4 * time.Second)
	p.capped = true
	if w.settleFor(4 * time.Second); len(w.e.heldCopies) != 1 || len(p.charged) != 0 {
		w.fail("%d copies wait, and the charges are %v", len(w.e.heldCopies), p.charged)
	}
	p.capped = false
	if w.settleFor(time.Second); len(p.charged) != 2 || p.charged[w.stores[1].id] != ids.BlockSize {
		w.fail("the charges are %v", p.charged)
	}
}

func TestMoveIsChargedForOneWriteAndOneReadBack(t *testing.T) {
	w := drainable(t, 1, 1)
	p := w.setPaces(time.Hour)
	w.drainStore(0)
	w.until("moved", func() bool { return w.left[0] })
	if from, to := p.charged[w.stores[0].id], p.charged[w.stores[1].id]; from == 0 || to != 2*from {
		w.fail("the source was charged %d bytes, and the target %d", from, to)
	}
}
