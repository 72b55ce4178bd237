package qos

import (
	"math"
	"math/bits"
	"time"
)

// Pacer runs background copies (joins and backfills) as fast as possible without affecting the
// guest. A guest notices its tail latency, which grows long before the mean does. So while nothing
// is being copied, the pacer learns the guest's 99th percentile latency. During copies it counts
// the operations that take a quarter longer than that, and any beyond one in a hundred become a
// debt. Without debt the rate rises slightly; with enough debt it is halved. Copies pause
// periodically so that the baseline can be measured again.
//
// Limiting the rate is not enough, because a store that receives a MiB in one request serves
// nothing else meanwhile. While the guest is active, copies therefore use small requests, only a
// few of which are in flight at a time. While the guest is idle, copies run at the maximum rate.
//
// A light guest, which has few operations and spends less than half of its time waiting for them, does
// not count as active. It leaves the rate alone, and only keeps the queue of copies short. No copy starts
// while it waits for a write or a flush, so that the sync for its commit has little else to write.
//
//	min ≤ rate ≤ max;  flying = runs sent and not answered
type Pacer struct {
	max, rate float64 // bytes per second; rate applies while the guest is active
	min       float64 // bytes per second regardless of the guest
	tokens    float64 // bytes; overdrawn by at most one run
	filledAt  time.Duration
	flying    int

	seenAt   time.Duration // up to which waited is counted
	waited   time.Duration // time that runs have spent in flight since latency was last updated
	answered int           // runs answered in that time
	latency  time.Duration // of a run, smoothed

	askedAt  time.Duration // of the last call of Yield
	yielded  bool          // its result
	patience time.Duration // how much longer copies may yield; −paceWindow to yieldMost

	windowAt  time.Duration
	guestAt   time.Duration    // the guest's last completion; < 0: none
	activeAt  time.Duration    // the last one at which it was not light; < 0: none
	load      time.Duration    // cost of its operations, less half of the time that has passed; ≤ 2 × lightLoad
	ops, slow int              // guest operations in this window, and those that exceeded limit
	owed      float64          // slow operations beyond one in a hundred since the rate was halved; ≥ −paceOwed
	copied    int              // bytes copied in this window
	quiet     int              // consecutive windows without copies
	copying   int              // windows with copies since the last pause
	resting   int              // windows left in the current pause
	usual     latencyHistogram // guest latency without copies
	limit     time.Duration    // latency above which an operation is slow; 0: unknown
}

const (
	paceMin    = 16 << 20  // the minimum until another is set
	paceLeast  = 256 << 10 // the lowest minimum
	paceFirst  = 32 << 20
	paceWindow = 100 * time.Millisecond
	paceActive = time.Second            // a guest counts as active for this long after a completion
	paceSlack  = 500 * time.Microsecond // extra latency that is always tolerated
	paceSample = 100                    // operations needed to estimate the 99th percentile
	paceOwed   = 2                      // debt, in operations, above which the rate is halved

	// The queue is long enough for the minimum rate at the measured latency of a run, within these
	// bounds. The upper one protects the guest on a disk that cannot reach the minimum at all.
	fastRun = time.Second / 128
	slowRun = time.Second / 16

	lightCost = 5 * time.Millisecond   // an operation costs its latency, but at least this: 100 IOPS are light
	lightLoad = 250 * time.Millisecond // above which the guest is active
	// While the guest is light:
	lightBlocks = 64                    // blocks per request: 256 KiB
	lightFlying = 4                     // requests in flight
	yieldShare  = 8                     // copies yield for at most an eighth of the time that they run,
	yieldMost   = 20 * time.Millisecond // and for at most this long at a time

	// While the guest is active:
	PieceBlocks = 16 // blocks per request: 64 KiB
	flyMax      = 2  // requests in flight
	flyWidest   = 16 // the same with a high minimum or latency
	restEvery   = 50 // windows between pauses
	restFor     = 3  // windows per pause; the first is still affected by earlier copies
)

// NewPacer returns a Pacer with a maximum rate in bytes per second. It starts with a pause, because
// it has no baseline yet.
func NewPacer(now time.Duration, most int64) Pacer {
	p := Pacer{max: max(float64(most), paceMin), min: paceMin, filledAt: now, windowAt: now, guestAt: -1, activeAt: -1, patience: yieldMost, copying: restEvery}
	p.rate = min(paceFirst, p.max)
	return p
}

// SetMinimum sets the rate, in bytes per second, below which no guest pushes the copies.
func (p *Pacer) SetMinimum(rate int64) {
	p.min = min(max(float64(rate), paceLeast), p.max)
	p.rate = max(p.rate, p.min)
}

// Guest records the latency of a completed guest operation.
func (p *Pacer) Guest(now, took time.Duration) {
	p.turn(now)
	p.load = min(max(p.load+max(took, lightCost)-(now-p.guestAt)/2, 0), 2*lightLoad)
	if p.guestAt = now; p.load > lightLoad {
		p.activeAt = now
	}
	p.ops++
	if p.limit > 0 && took > p.limit {
		p.slow++
	}
	if p.quiet > 0 && p.copied == 0 && p.flying == 0 {
		p.usual.add(took)
	}
}

// active reports whether the guest has been active recently, so that copies must yield.
func (p *Pacer) active(now time.Duration) bool { return p.activeAt >= 0 && now-p.activeAt < paceActive }

// turn ends a window and sets the rate of the next.
func (p *Pacer) turn(now time.Duration) {
	p.waited += time.Duration(p.flying) * (now - p.seenAt)
	if p.seenAt = now; now-p.windowAt < paceWindow {
		return
	}
	if p.answered > 0 {
		p.latency += (min(p.waited/time.Duration(p.answered), slowRun) - p.latency) / 8
		p.waited, p.answered = 0, 0
	}
	did := float64(p.copied) / (now - p.windowAt).Seconds()
	switch {
	case p.copied == 0 && p.flying == 0:
		p.quiet++
		if p.usual.count >= paceSample {
			usual := p.usual.exceededBy(100)
			p.limit = usual + max(usual/4, paceSlack)
		}
	case p.limit > 0 && p.active(now):
		p.owed = max(p.owed+float64(p.slow)-float64(p.ops)/100, -paceOwed)
		if p.owed > paceOwed {
			p.rate, p.owed = max(min(p.rate, did)/2, p.min), 0
		} else if p.owed <= 0 && did >= p.rate/2 { // otherwise the pacer is not the bottleneck
			p.rate = min(p.rate*1.125, p.max)
		}
	}
	if p.copied > 0 {
		p.quiet = 0
		p.copying++
	}
	if p.resting > 0 {
		p.resting--
	} else if p.ops > 0 && p.active(now) && p.copying >= restEvery {
		p.resting, p.copying = restFor, 0
	}
	p.windowAt, p.ops, p.slow, p.copied = now, 0, 0, 0
}

// queue returns the limits for the blocks of a request, and for the requests in flight. They grow with
// the minimum rate and the latency, because the minimum would otherwise be out of reach.
func (p *Pacer) queue(now time.Duration) (blocks, requests int) {
	if p.guestAt < 0 || now-p.guestAt >= paceActive {
		return math.MaxInt, math.MaxInt
	}
	need := flyMax * p.min / paceMin
	if p.active(now) && p.latency > fastRun {
		need = math.Ceil(need * float64(p.latency) / float64(fastRun))
	}
	pieces := max(flyMax, int(need))
	requests = min(pieces, flyWidest)
	if blocks = PieceBlocks * pieces / requests; p.active(now) {
		return blocks, requests
	}
	return max(blocks, lightBlocks), max(requests, lightFlying)
}

// Piece returns how many of n blocks may be copied in one request.
func (p *Pacer) Piece(now time.Duration, n int) int {
	blocks, _ := p.queue(now)
	return min(n, blocks)
}

// Yield reports whether a run should wait, given whether the guest waits for a write or a flush. Patience
// returns only while the guest does not, because its write may be waiting for these very copies.
func (p *Pacer) Yield(now time.Duration, guestWaits bool) bool {
	if passed := now - p.askedAt; p.yielded {
		p.patience = max(p.patience-passed, -paceWindow)
	} else if !guestWaits {
		p.patience = min(p.patience+passed/yieldShare, yieldMost)
	}
	p.askedAt, p.yielded = now, guestWaits && p.patience > 0 && !p.active(now)
	return p.yielded
}

// Take reports whether a run of n bytes may be sent now. The bucket may be overdrawn by one run, so
// that a run larger than a window's budget can proceed too.
func (p *Pacer) Take(now time.Duration, n int) bool {
	p.turn(now)
	if _, requests := p.queue(now); p.flying >= requests {
		return false
	}
	rate := p.max
	if p.active(now) {
		if rate = p.rate; p.resting > 0 {
			return false
		}
	}
	p.tokens = min(p.tokens+rate*(now-p.filledAt).Seconds(), rate*paceWindow.Seconds())
	p.filledAt = now
	if p.tokens < 0 {
		return false
	}
	p.tokens -= float64(n)
	p.copied += n
	return true
}

// Sent records that a run admitted by Take is in flight.
func (p *Pacer) Sent() { p.flying++ }

// Answered records the completion of a run.
func (p *Pacer) Answered() {
	p.flying--
	p.answered++
}

// latencyHistogram is a histogram with four buckets per power of two, starting at a microsecond.
// Old samples decay.
type latencyHistogram struct {
	classes [4 * tailOctaves]uint32
	count   uint32 // sum of classes ≤ tailMost
}

const (
	tailOctaves = 32
	tailMost    = 8000
)

func (t *latencyHistogram) add(d time.Duration) {
	us := max(uint64(d/time.Microsecond), 1) << 2
	octave := bits.Len64(us) - 3
	t.classes[min(4*octave+int(us>>octave&3), len(t.classes)-1)]++
	if t.count++; t.count < tailMost {
		return
	}
	t.count = 0
	for i := range t.classes {
		t.classes[i] /= 2
		t.count += t.classes[i]
	}
}

// exceededBy returns a latency that at most one in n operations exceeds.
func (t *latencyHistogram) exceededBy(n uint32) time.Duration {
	i, over := len(t.classes)-1, uint32(0)
	for ; i > 0 && (over+t.classes[i])*n <= t.count; i-- {
		over += t.classes[i]
	}
	octave := i / 4
	return time.Duration(5+i%4) << octave >> 2 * time.Microsecond
}
