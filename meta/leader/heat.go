package leader

import (
	"cmp"
	"maps"
	"math"
	"math/bits"
	"slices"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// volumeHeat is a volume's last report.
type volumeHeat struct {
	at     time.Duration
	chunks map[uint32]*pb.ChunkHeat
}

// Bounds of the heat a leader keeps.
const (
	heatChunksMax = 1024      // of one volume
	heatKeep      = time.Hour // after its volume's last report
	heatHalfLife  = 10 * time.Minute
)

// hearHeat keeps what gateways report; leases were checked by the caller.
func (t *Term) hearHeat(reports []*pb.VolumeHeat, held map[uint64]bool, now time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range reports {
		if !held[r.VolumeId] {
			continue
		}
		t.lastUseOf(r.VolumeId).hear(r, now)
		vh := &volumeHeat{at: now, chunks: map[uint32]*pb.ChunkHeat{}}
		for _, c := range r.Chunks[:min(len(r.Chunks), heatChunksMax)] {
			vh.chunks[c.Index] = c
		}
		t.heat[r.VolumeId] = vh
	}
	if now < t.heatForgot+heatKeep/4 {
		return
	}
	t.heatForgot = now
	for id, vh := range t.heat {
		if now > vh.at+heatKeep {
			delete(t.heat, id)
		}
	}
}

// hottestMax bounds the volumes of an answer about heat.
const hottestMax = 12

// hottest is the heat of one volume, or with 0 of those that have most, the hottest first.
func (t *Term) hottest(only uint64, now time.Duration) (out []*pb.VolumeHeat) {
	volumes := []uint64{only}
	if only == 0 {
		t.mu.Lock()
		volumes = slices.Sorted(maps.Keys(t.heat))
		t.mu.Unlock()
	}
	sums := map[uint64]float32{}
	for _, id := range volumes {
		for _, c := range t.heatOf(id, now) {
			sums[id] += c.Read + c.Write
		}
	}
	volumes = slices.DeleteFunc(volumes, func(id uint64) bool { return sums[id] < 1 })
	slices.SortStableFunc(volumes, func(a, b uint64) int { return cmp.Compare(sums[b], sums[a]) })
	for _, id := range volumes[:min(len(volumes), hottestMax)] {
		byIndex := func(a, b *pb.ChunkHeat) int { return cmp.Compare(a.Index, b.Index) }
		out = append(out, &pb.VolumeHeat{VolumeId: id, Chunks: slices.SortedFunc(maps.Values(t.heatOf(id, now)), byIndex)})
	}
	return out
}

// heatOf returns a volume's heat by chunk index, decayed since its report.
func (t *Term) heatOf(volume uint64, now time.Duration) map[uint32]*pb.ChunkHeat {
	t.mu.Lock()
	defer t.mu.Unlock()
	vh := t.heat[volume]
	if vh == nil {
		return nil
	}
	f := float32(math.Exp2(-float64(now-vh.at) / float64(heatHalfLife)))
	out := make(map[uint32]*pb.ChunkHeat, len(vh.chunks))
	for i, c := range vh.chunks {
		out[i] = &pb.ChunkHeat{Index: i, Read: c.Read * f, Write: c.Write * f}
	}
	return out
}

// lastUse is when each chunk of a volume was used last, as far as this leader has
// heard: what it has not heard of was used when it began to lead. So a new leader
// takes everything for used, and nothing is cooled before its time.
type lastUse struct {
	at   time.Duration // the last report
	all  time.Duration // any chunk may have been used then; 0: when the term began
	last []uint32      // by index, in seconds of this machine's clock, rounded up; 0: not yet
}

const (
	useFresh  = 3 * 10 * time.Second // a report of an attached volume is due every ten
	useForget = time.Hour            // removed volumes are forgotten so often
	useBytes  = 64 << 10             // of one report's bits; a longer one says nothing
)

// lastUseOf returns when a volume's chunks were used, empty at first; t.mu is held.
func (t *Term) lastUseOf(volume uint64) *lastUse {
	u := t.lastUses[volume]
	if u == nil {
		u = &lastUse{}
		t.lastUses[volume] = u
	}
	return u
}

// hear keeps a gateway's report.
func (u *lastUse) hear(r *pb.VolumeHeat, now time.Duration) {
	u.at = now
	if !r.Said || len(r.Used) > useBytes {
		u.all, u.last = now, nil
		return
	}
	for i, b := range r.Used {
		for ; b != 0; b &= b - 1 {
			u.use(uint32(8*i+bits.TrailingZeros8(b)), now)
		}
	}
}

func (u *lastUse) use(index uint32, now time.Duration) {
	if n := int(index) + 1 - len(u.last); n > 0 {
		u.last = append(u.last, make([]uint32, n)...)
	}
	u.last[index] = uint32(now/time.Second) + 1
}

// use notes that new chunks of a volume are about to be written.
func (t *Term) use(volume uint64, indices []uint32, now time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	u := t.lastUseOf(volume)
	for _, i := range indices {
		if i < 8*useBytes { // what no report could name is of the term's begin
			u.use(i, now)
		}
	}
}

// warmth fills in the heat of a volume's chunks, and for how long each was idle.
// What nobody has attached has no heat, whatever it was.
func (t *Term) warmth(v *VolumeView, now time.Duration) {
	if v.Home != "" {
		heat := t.heatOf(v.ID, now)
		for i := range v.Chunks {
			c := &v.Chunks[i]
			c.Read, c.Write = float64(heat[c.Index].GetRead()), float64(heat[c.Index].GetWrite())
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	u := t.lastUseOf(v.ID)
	known := v.Home == "" || u.at > 0 && now <= u.at+useFresh
	for i := range v.Chunks {
		c := &v.Chunks[i]
		if c.IdleMs = -1; known {
			since := max(t.cfg.Since, u.all)
			if int(c.Index) < len(u.last) {
				since = max(since, time.Duration(u.last[c.Index])*time.Second)
			}
			c.IdleMs = max(now-since, 0).Milliseconds()
		}
	}
}

// forgetUses forgets volumes that are gone.
func (t *Term) forgetUses(kv state.KV, now time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now < t.lastUsesForgot+useForget {
		return
	}
	t.lastUsesForgot = now
	for id := range t.lastUses {
		if state.VolumeByID(kv, id) == nil {
			delete(t.lastUses, id)
		}
	}
}
