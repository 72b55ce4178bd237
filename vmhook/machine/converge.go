// This file makes the migration of a busy guest converge, and gives up on one that cannot.

package machine

import (
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// QEMU sends memory in passes, each with the pages that the guest has written during the one
// before, until it expects the rest to take less than the downtime limit. Two things bring that
// about. QEMU throttles the vCPUs of a guest that dirties memory more than half as fast as it is
// sent (auto-converge), and the limit rises with each pass.
const (
	downtimeFirst = 100 * time.Millisecond
	downtimeUsual = 400 * time.Millisecond // the most while throttling can still help
	downtimeMax   = 2 * time.Second
	calmPasses    = 3 // at downtimeFirst; enough for a guest that is not busy

	throttleFirst, throttleStep, throttleMax = 30, 20, 99 // percent

	throttledFor = 3 * time.Second // at throttleMax, before the limit exceeds downtimeUsual
	lastCopies   = 3               // of the whole memory at downtimeMax, before the migration fails
	stalledFor   = time.Minute     // without a byte sent, before the migration fails
)

// parameters returns QEMU's migration parameters. A bandwidth of 0 is unlimited.
func parameters(bytesPerSecond uint64) object {
	return object{
		"downtime-limit": downtimeFirst.Milliseconds(), "max-bandwidth": bytesPerSecond,
		"cpu-throttle-initial": throttleFirst, "cpu-throttle-increment": throttleStep, "max-cpu-throttle": throttleMax,
	}
}

// pacer chooses the downtime limit of one migration from its progress.
type pacer struct {
	limit     time.Duration
	pass      uint32
	sent      uint64
	sentAt    time.Time // when sent last grew
	throttled time.Time // since when the guest is at throttleMax
	giveUpAt  uint64    // bytes; set when the limit reaches downtimeMax
}

func newPacer(now time.Time) *pacer { return &pacer{limit: downtimeFirst, sentAt: now} }

// observe updates the limit. It returns an error if the migration should be given up.
func (p *pacer) observe(g Migration, now time.Time) error {
	if g.Sent > p.sent {
		p.sent, p.sentAt = g.Sent, now
	}
	if g.Throttle >= throttleMax && p.throttled.IsZero() {
		p.throttled = now
	}
	most := downtimeUsual
	if !p.throttled.IsZero() && now.Sub(p.throttled) >= throttledFor {
		most = downtimeMax
	}
	if g.Pass > max(p.pass, calmPasses) {
		p.pass, p.limit = g.Pass, min(p.limit*3/2, most)
	}
	if p.limit == downtimeMax && p.giveUpAt == 0 {
		p.giveUpAt = g.Sent + lastCopies*g.Total
	}
	switch {
	case now.Sub(p.sentAt) >= stalledFor:
		return status.Errorf(status.Timeout, "no memory could be sent for %v: check the storage network and the target host", stalledFor)
	case p.giveUpAt > 0 && g.Sent >= p.giveUpAt:
		return status.Errorf(status.Timeout, "the guest writes its memory faster than %s/s, even when it is slowed by %d %%, and would be paused for more than %v: "+
			"allow more bandwidth, or retry when it is less busy", ids.FormatSize(g.Rate), throttleMax, downtimeMax)
	}
	return nil
}
