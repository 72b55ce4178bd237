// This file tells gateways how fast to copy and compare, saves how far they have compared, and has
// detached volumes compared.

package leader

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	// stepsPerPeriod is how often in a comparison period positions are saved, and detached volumes
	// examined: every ten minutes by default.
	stepsPerPeriod = 1000
	volumesAtOnce  = 64               // per command, and examined per heartbeat
	compareGranted = 30 * time.Second // for how long a host may attach the volume that it is to compare
	// triesPerPeriod is how often in a period a detached volume gets a session while its pass does not advance.
	triesPerPeriod = 10
)

// paces is what the leader knows of the gateways' background work.
type paces struct {
	mu       sync.Mutex // guards all fields
	hosts    map[string]*hostPace
	compared map[uint64]*pb.Comparison // by volume, the positions that are not saved yet
	awaited  []*pb.Comparison          // complete passes, for whose record maintenance sessions wait
	savedAt  time.Duration
	tried    map[uint64]compareTry // by volume, until the next try is due
}

// compareTry records that a host was asked to compare a detached volume.
type compareTry struct {
	at   time.Duration
	from *pb.Comparison
}

type hostPace struct {
	at     time.Duration // of the report
	copies []*pb.StoreCopies

	after     uint64        // the last volume examined
	scannedAt time.Duration // when the last one of all was
	comparing uint64        // the detached volume that it was last asked to compare
	askedAt   time.Duration
}

// pace takes a heartbeat's report and completes its reply. held lists the volumes in the reply.
func (t *Term) pace(kv state.KV, req *pb.RenewRequest, rep *pb.RenewReply, held map[uint64]bool, now time.Duration) {
	if req.Pace == nil {
		return
	}
	p := &t.paces
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.hosts == nil {
		p.hosts, p.compared, p.savedAt = map[string]*hostPace{}, map[uint64]*pb.Comparison{}, now
		p.tried = map[uint64]compareTry{}
	}
	h := cmp.Or(p.hosts[req.Host], &hostPace{scannedAt: now})
	p.hosts[req.Host], h.at, h.copies = h, now, req.Pace.Copies
	rep.Paces = state.PacesOf(state.PlacementOf(kv))
	p.noteComparisons(req.Pace.Comparisons, rep.Volumes)
	if len(rep.Maintain) == 0 && req.RepairsActive == 0 { // repairs come first
		if v := t.nextToCompare(kv, req.Host, held, now); v != nil {
			rep.Maintain, h.comparing, h.askedAt = []string{v.Name}, v.Id, now
			p.tried[v.Id] = compareTry{now, v.Comparison}
		}
	}
	rep.Paces.Others = p.copiesBeside(h, now)
}

// copiesBeside sums up the copies of all hosts but one.
func (p *paces) copiesBeside(host *hostPace, now time.Duration) (out []*pb.StoreCopies) {
	sum := map[string]uint32{}
	for _, h := range p.hosts {
		if h != host && now < h.at+upFor {
			for _, c := range h.copies {
				sum[string(c.Store)] += c.Volumes
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(sum)) {
		out = append(out, &pb.StoreCopies{Store: []byte(id), Volumes: sum[id]})
	}
	return out
}

// noteComparisons keeps the positions that a host reports for the volumes that it holds.
func (p *paces) noteComparisons(reported []*pb.Comparison, held []*pb.Volume) {
	byID := make(map[uint64]*pb.Comparison, len(reported))
	for _, c := range reported {
		byID[c.VolumeId] = c
	}
	for _, v := range held {
		switch c := byID[v.Id]; {
		case v.Maintenance && c.GetPasses() > v.Comparison.GetPasses() && len(p.awaited) < volumesAtOnce:
			p.awaited = append(p.awaited, c)
		case state.ComparedFurther(c, v.Comparison) && state.ComparedFurther(c, p.compared[v.Id]):
			p.compared[v.Id] = c
		case v.Comparison == nil && p.compared[v.Id] == nil && v.Replicas > 1 && v.ChunkCount > 0:
			p.compared[v.Id] = &pb.Comparison{VolumeId: v.Id} // the first pass has begun
		}
	}
}

func comparePeriod(kv state.KV) time.Duration {
	return time.Duration(state.PacesOf(state.PlacementOf(kv)).ComparePeriodMs) * time.Millisecond
}

// SaveComparisons commits the reported positions when that is due. After a failure, the writers
// report them again.
func (t *Term) SaveComparisons(now time.Duration) error {
	var period time.Duration
	err := t.cfg.State.Read(func(kv state.KV) { period = comparePeriod(kv) })
	p := &t.paces
	p.mu.Lock()
	due := p.awaited
	if p.awaited = nil; now-p.savedAt >= period/stepsPerPeriod {
		for _, id := range slices.Sorted(maps.Keys(p.compared)) {
			due = append(due, p.compared[id])
		}
		clear(p.compared)
		maps.DeleteFunc(p.tried, func(_ uint64, try compareTry) bool { return now-try.at >= period/triesPerPeriod })
		p.savedAt = now
	}
	p.mu.Unlock()
	for batch := range slices.Chunk(due, volumesAtOnce) {
		if err == nil {
			err = t.propose(&pb.Housekeeping{Comparisons: batch})
		}
	}
	return err
}

// nextToCompare returns a detached volume whose last pass is half a period old, or nil. A host
// compares one at a time. The caller holds t.paces.mu.
func (t *Term) nextToCompare(kv state.KV, host string, held map[uint64]bool, now time.Duration) *pb.Volume {
	h, period := t.paces.hosts[host], comparePeriod(kv)
	if now-h.scannedAt < period/stepsPerPeriod || held[h.comparing] && state.VolumeByID(kv, h.comparing).GetMaintenance() ||
		state.TakesNothing(state.HostByName(kv, host)) {
		return nil
	}
	vs := state.VolumesAfter(kv, h.after, volumesAtOnce)
	for _, v := range vs {
		h.after = v.Id
		if try, ok := t.paces.tried[v.Id]; ok && !state.ComparedFurther(v.Comparison, try.from) {
			continue
		}
		since := v.CreatedUnixNs
		if v.Comparison.GetPasses() > 0 {
			since = v.Comparison.FinishedUnixNs
		}
		age := time.Duration(t.cfg.Today(now) - since).Abs()
		if age >= period/2 && !t.paces.justAsked(v.Id, now) && t.mayCompare(v, host, now) {
			return v
		}
	}
	if len(vs) < volumesAtOnce {
		h.after, h.scannedAt = 0, now
	}
	return nil
}

// justAsked reports whether some host may be about to attach a volume for a comparison.
func (p *paces) justAsked(volume uint64, now time.Duration) bool {
	for _, h := range p.hosts {
		if h.comparing == volume && now-h.askedAt < upFor {
			return true
		}
	}
	return false
}

// mayCompare reports whether a host can attach a volume only to compare its replicas. All members must
// be up, because the session would exclude the others.
func (t *Term) mayCompare(v *pb.Volume, host string, now time.Duration) bool {
	idle := v.HolderSession == "" || v.Maintenance && t.leases.held(v, now) <= 0
	if !idle || v.DeletedUnixNs > 0 || v.RestoredUnixNs > 0 || v.Owner != "" || v.Replicas < 2 || v.ChunkCount == 0 {
		return false
	}
	local := false
	for _, m := range v.Members {
		b, up := t.host(m.Host, now)
		if _, up = storeUp(b, up && b != nil, m.Store); !up || !m.InSync {
			return false
		}
		local = local || m.Host == host
	}
	return local
}

// asked reports whether a host was recently asked to compare a volume.
func (p *paces) asked(volume uint64, host string, now time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	h := p.hosts[host]
	return h != nil && h.comparing == volume && now-h.askedAt < compareGranted
}
