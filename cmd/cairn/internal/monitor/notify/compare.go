// This file compares a problem with what was reported of it.

package notify

import (
	"cmp"
	"hash/crc32"
	"slices"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
)

// maxAffected limits Told.Affected. Beyond it, a sample of the names and the weight show a spread.
const maxAffected = 256

func checksum(name string) uint32 { return crc32.ChecksumIEEE([]byte(name)) }

// checksums returns the value for Told.Affected.
func (p *problem) checksums() (sums []uint32) {
	for _, name := range p.affected {
		sums = append(sums, checksum(name))
	}
	slices.Sort(sums)
	return slices.Clone(sums[:min(len(sums), maxAffected)])
}

// spread returns the affected names that have certainly not been reported.
func (p *problem) spread(t Told) []string {
	return slices.DeleteFunc(slices.Clone(p.affected), func(name string) bool {
		i, known := slices.BinarySearch(t.Affected, checksum(name))
		return known || i == maxAffected
	})
}

// compare is positive if the problem is worse than it was reported, and negative if it is better.
func (p *problem) compare(t Told) int {
	return cmp.Or(health.Rank(p.level)-health.Rank(t.Level), len(p.spread(t)), p.weight-t.Weight, len(p.checksums())-len(t.Affected))
}

// escalates reports whether a worse problem has done more than spread.
func (p *problem) escalates(t Told) bool {
	return p.level != t.Level || p.key == p.object && p.weight > t.Weight
}

// ease records an improvement, after which a relapse is news.
func (p *problem) ease(t Told, now time.Time) Told {
	if len(p.spread(t)) == 0 { // otherwise the new names have yet to be reported
		t.Affected = p.checksums()
	}
	t.Level, t.Weight, t.Eased = p.level, p.weight, now.UnixNano()
	return t
}

// relapses returns Relapses for a problem that gets worse now.
func (t Told) relapses(now time.Time) int {
	if now.Sub(time.Unix(0, t.Eased)) >= flapWithin {
		return 0
	}
	return min(t.Relapses+1, maxFlaps)
}
