// This file judges the figures of `cairn bench cluster`.

package clusterops

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/drive"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
)

const (
	outlierFactor = 3
	outlierUs     = 500 // a smaller difference in latency is noise
)

// fastestSyncUs is the least time in which a kind of disk gets a write onto its medium. A platter must turn,
// and a flash page must be programmed.
var fastestSyncUs = map[string]uint64{drive.HDD: 1000, drive.SSD: 100}

// speed is what is compared between disks, between links and between volumes.
type speed struct{ us, bytesPerSecond uint64 }

func (d BenchDisk) speed() speed   { return speed{d.SyncUs, d.BytesPerSecond} }
func (l BenchLink) speed() speed   { return speed{l.RoundTripUs, l.BytesPerSecond} }
func (v BenchVolume) speed() speed { return speed{v.CommitUs, v.BytesPerSecond} }

func (d BenchDisk) name() string { return fmt.Sprintf("store %.8s of %s", d.Store, d.Host) }
func (l BenchLink) name() string { return fmt.Sprintf("the link from %s to %s", l.From, l.To) }

func (s speed) latency() string {
	return fmt.Sprintf("%.2f ms", float64(s.us)/1000)
}
func (s speed) rate() string   { return ids.FormatSize(s.bytesPerSecond) + "/s" }
func (s speed) String() string { return s.latency() + " and " + s.rate() }

func (s speed) farBelow(usual speed) bool {
	return s.us >= max(outlierFactor*usual.us, usual.us+outlierUs) || outlierFactor*s.bytesPerSecond < usual.bytesPerSecond
}

type measured interface{ speed() speed }

// usualSpeed returns the figures that the best quarter reach. The median would not do: one bad cable slows
// four of the six links between three hosts.
func usualSpeed[T measured](all []T) speed {
	var us, rates []uint64
	for _, x := range all {
		us, rates = append(us, x.speed().us), append(rates, x.speed().bytesPerSecond)
	}
	slices.Sort(us)
	slices.Sort(rates)
	last := len(all) - 1
	return speed{us[last/4], rates[last-last/4]}
}

func byLatency[T measured](a, b T) int { return cmp.Compare(a.speed().us, b.speed().us) }
func byRate[T measured](a, b T) int {
	return cmp.Compare(a.speed().bytesPerSecond, b.speed().bytesPerSecond)
}

// judge sets the limits and the findings. The report must have a disk and a volume.
func (r *BenchReport) judge() {
	r.Findings = []BenchFinding{}
	r.findSuspects()
	r.findSlowDisks()
	r.findSlowLinks()
	r.findSlowVolumes()

	disks := slices.DeleteFunc(slices.Clone(r.Disks), func(d BenchDisk) bool { return d.Class == state.ClassSlow })
	if len(disks) == 0 { // otherwise new data does not go to slow stores
		disks = r.Disks
	}
	r.Limits = []BenchLimit{r.commitLimit(disks), r.streamLimit(disks)}
}

// Unjudged returns the number of disks whose kind has no least time for a sync.
func (r BenchReport) Unjudged() (n int) {
	for _, d := range r.Disks {
		if !d.Suspect && fastestSyncUs[d.Kind] == 0 {
			n++
		}
	}
	return n
}

func (r *BenchReport) findSuspects() {
	for i := range r.Disks {
		switch d := &r.Disks[i]; {
		case d.Kind == drive.Memory:
			d.Suspect = true
			r.note(benchSuspect, d.name()+" is in memory, and loses its data in a power cut")
		case d.SyncUs < fastestSyncUs[d.Kind]:
			d.Suspect = true
			r.note(benchSuspect, fmt.Sprintf("%s syncs in %s, which is too fast for an %s: unless its cache has power-loss protection, a power cut loses flushed writes",
				d.name(), d.speed().latency(), d.Kind))
		}
	}
}

// findSlowDisks compares a disk with those of its kind and class. An honest disk is not compared with a suspect one.
func (r *BenchReport) findSlowDisks() {
	for i := range r.Disks {
		d := &r.Disks[i]
		unlike := func(o BenchDisk) bool { return o.Kind != d.Kind || o.Class != d.Class || o.Suspect && !d.Suspect }
		usual := usualSpeed(slices.DeleteFunc(slices.Clone(r.Disks), unlike))
		if d.Outlier = d.speed().farBelow(usual); d.Outlier {
			r.note(benchOutlier, fmt.Sprintf("%s is slow: %v, where similar disks reach %v", d.name(), d.speed(), usual))
		}
	}
}

func (r *BenchReport) findSlowLinks() {
	if len(r.Links) == 0 {
		return
	}
	usual := usualSpeed(r.Links)
	var slow []BenchLink
	var pairs []hostPair
	for i := range r.Links {
		l := &r.Links[i]
		if l.Outlier = l.speed().farBelow(usual); l.Outlier {
			slow = append(slow, *l)
			if pair := pairOf(l.From, l.To); !slices.Contains(pairs, pair) {
				pairs = append(pairs, pair)
			}
		}
	}
	if len(slow) > 0 {
		worst := speed{slices.MaxFunc(slow, byLatency).RoundTripUs, slices.MinFunc(slow, byRate).BytesPerSecond}
		r.note(benchOutlier, fmt.Sprintf("the network is slow %s: at worst %v, where other links reach %v", describePairs(pairs), worst, usual))
	}
}

func (r *BenchReport) findSlowVolumes() {
	usual := usualSpeed(r.Volumes)
	var hosts []string
	for i := range r.Volumes {
		v := &r.Volumes[i]
		if v.Outlier = v.speed().farBelow(usual); v.Outlier {
			hosts = append(hosts, v.Host)
		}
	}
	if len(hosts) > 0 {
		r.note(benchOutlier, fmt.Sprintf("volumes are slow on %s: on other hosts they reach %v", units.Some(hosts), usual))
	}
}

// otherCauses names what can limit a volume besides the measured disks and links.
func (r *BenchReport) otherCauses() string {
	if r.partial {
		return "the hosts' CPUs, other load, or a host that was not measured"
	}
	return "the hosts' CPUs or other load"
}

// commitLimit names the largest part of a commit, which waits for its slowest replica. The write and the flush each
// take a round trip.
func (r *BenchReport) commitLimit(disks []BenchDisk) BenchLimit {
	commit, disk := slices.MaxFunc(r.Volumes, byLatency), slices.MaxFunc(disks, byLatency)
	var link BenchLink
	if len(r.Links) > 0 {
		link = slices.MaxFunc(r.Links, byLatency)
	}
	by, why := "disk", fmt.Sprintf("the disks: a sync of %s takes %s", disk.name(), disk.speed().latency())
	switch network := 2 * link.RoundTripUs; {
	case commit.CommitUs > 2*(disk.SyncUs+network):
		by, why = "cpu", r.otherCauses()+": the disks and the network explain less than half of that"
	case network > disk.SyncUs:
		by, why = "network", fmt.Sprintf("the network: each of two round trips on %s takes %s", link.name(), link.speed().latency())
	}
	return BenchLimit{Workload: "commits", By: by, Text: fmt.Sprintf("commits take up to %s, limited by %s", commit.speed().latency(), why)}
}

// streamLimit names the narrowest part of the way of large writes. A writer's link carries all replicas but its own.
func (r *BenchReport) streamLimit(disks []BenchDisk) BenchLimit {
	stream, disk := slices.MinFunc(r.Volumes, byRate), slices.MinFunc(disks, byRate)
	by, why, allowed := "disk", fmt.Sprintf("the disks: %s writes %s", disk.name(), disk.speed().rate()), disk.BytesPerSecond
	if len(r.Links) > 0 && stream.Replicas > 1 {
		link, remote := slices.MinFunc(r.Links, byRate), uint64(stream.Replicas-1)
		if share := link.BytesPerSecond / remote; share < allowed {
			by, why, allowed = "network", fmt.Sprintf("the network: %s carries %s, for %s", link.name(), link.speed().rate(), units.Count(remote, "remote replica")), share
		}
	}
	if 2*stream.BytesPerSecond < allowed {
		by, why = "cpu", r.otherCauses()+": the disks and the network allow more than twice that"
	}
	return BenchLimit{Workload: "large writes", By: by, Text: fmt.Sprintf("large writes reach at least %s, limited by %s", stream.speed().rate(), why)}
}
