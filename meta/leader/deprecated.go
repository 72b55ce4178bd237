package leader

import (
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// LeaseTable is a table of read leases without a Term. It implements the deprecated type of the same
// name in meta/server; other callers use [Term]. All times are CLOCK_BOOTTIME.
type LeaseTable struct{ l *leases }

// NewLeaseTable returns the table of a leader that was elected at since.
func NewLeaseTable(since time.Duration) LeaseTable {
	return LeaseTable{newLeases(since, LeaseLength, clockDrift)}
}

// Length returns how long a lease is valid, counted from its request.
func (t LeaseTable) Length() time.Duration { return t.l.length }

// Grant lets an epoch serve reads. It returns false if a newer one has been admitted.
func (t LeaseTable) Grant(volume uint64, epoch uint32, host string, now time.Duration) bool {
	return t.l.grant(volume, epoch, host, now)
}

// Held returns the time until which v's epoch may serve reads, or 0 if it cannot.
func (t LeaseTable) Held(v *pb.Volume, now time.Duration) time.Duration { return t.l.held(v, now) }

// Clear returns the time by which the reads of every epoch older than v's have ended.
func (t LeaseTable) Clear(v *pb.Volume) time.Duration { return t.l.clear(v) }

// Attached records a committed attach and returns the earliest time for its reply.
func (t LeaseTable) Attached(v, prev *pb.Volume, gone bool, now time.Duration) time.Duration {
	return t.l.attached(v, prev, gone, now)
}

// Handed records a committed handover.
func (t LeaseTable) Handed(v *pb.Volume, now time.Duration) { t.l.handed(v, now) }
