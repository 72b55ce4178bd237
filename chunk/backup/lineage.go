// This file has what a cluster needs to follow the backups of another.

package backup

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// Lineage identifies the volume or VM of a backup in all clusters.
type Lineage struct {
	ID         string `json:"id"`
	Generation uint64 `json:"generation"`          // rises with each promotion
	Successor  string `json:"successor,omitempty"` // of a final backup: the cluster that may promote it
}

// Subject tells the volumes or VMs of one cluster apart that have had one name.
type Subject struct {
	VolumeID uint64 `json:"volumeId,omitempty"`
	Lineage  string `json:"lineage,omitempty"`
}

// Subject returns what x is a backup of.
func (x *Index) Subject() Subject { return Subject{x.VolumeID, x.Lineage.ID} }

// FirstSubject returns the subject that x continues, or else its own.
func (x *Index) FirstSubject() Subject { return *cmp.Or(x.Continues, new(x.Subject())) }

// Is reports whether two subjects are the same.
func (s Subject) Is(t Subject) bool {
	if s.Lineage != "" && t.Lineage != "" { // it outlasts a move to another site and back
		return s.Lineage == t.Lineage
	}
	return s.VolumeID == t.VolumeID
}

// ByLineage orders the backups of one subject from oldest to newest.
func ByLineage(a, b *Index) int {
	return cmp.Or(cmp.Compare(a.Lineage.Generation, b.Lineage.Generation), cmp.Compare(a.rank(), b.rank()), cmp.Compare(a.CutUnixNs, b.CutUnixNs))
}

// recentDepth limits how far Recent goes back in one series.
const recentDepth = 16

// Recent returns the newest undamaged backups and documents, without their chunks. It reads each series,
// which is what one policy has stored under one name, backwards until enough accepts a backup.
func (r *Repo) Recent(ctx context.Context, enough func(*Index) bool) (recent []*Index, err error) {
	all, receipts, err := r.expectedFiles(ctx, "")
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(all, func(a, b attempts) int {
		return cmp.Compare(rankByName(a.top(), receipts), rankByName(b.top(), receipts))
	})
	marked, err := r.marked(ctx, "")
	series := map[string][]attempts{}
	for _, a := range all {
		if f := a.top(); isComplete(f) && !marked[f.name()] {
			series[seriesOf(f.volume, f.id)] = append(series[seriesOf(f.volume, f.id)], a)
		}
	}
	for depth := 1; depth <= recentDepth && len(series) > 0 && err == nil; depth++ {
		var next []attempts
		for _, name := range slices.Sorted(maps.Keys(series)) {
			if s := series[name]; len(s) >= depth {
				next = append(next, s[len(s)-depth])
			}
		}
		var l Listing
		l, err = r.loadAll(ctx, "", next, func(x *Index) {
			if x.Chunks = nil; enough(x) {
				delete(series, seriesOf(x.Volume, x.ID))
			}
		})
		recent = slices.Concat(recent, l.Complete, l.Documents)
	}
	return recent, err
}

// rankByName returns the order of a backup without reading its index, or else the time in its ID, or 0.
func rankByName(f indexFile, receipts map[string][]receipt) int64 {
	order := orderIn(receipts[f.name()])
	if m := idTime().FindStringSubmatch(f.id); order == 0 && m != nil {
		if t, err := time.Parse("20060102-150405", m[2]); err == nil {
			return t.UnixNano()
		}
	}
	return order
}

// Superseded reports whether the subject of a final backup may have been used since: if a file under its name
// may belong to a later backup of it, whether that is complete and readable or not.
func (r *Repo) Superseded(ctx context.Context, final *Index) (bool, error) {
	all, receipts, err := r.expectedFiles(ctx, final.Volume)
	if err != nil {
		return false, err
	}
	l, err := r.loadAll(ctx, final.Volume, slices.DeleteFunc(all, func(a attempts) bool {
		f := a.top()
		return f.id == final.ID || isComplete(f) && !(Damaged{Volume: f.volume, ID: f.id}).mayFollow(final, receipts)
	}), func(x *Index) { x.Chunks = nil })
	later := func(x *Index) bool { // a demotion that is repeated writes another final backup
		return x.Lineage.ID == final.Lineage.ID && x.Lineage != final.Lineage && ByLineage(x, final) > 0
	}
	unknown := func(d Damaged) bool { return d.mayFollow(final, receipts) }
	if err != nil || slices.ContainsFunc(l.all(), later) || slices.ContainsFunc(l.Damaged, unknown) {
		return err == nil, err
	}
	if err = r.CheckNoneLost(ctx, final.Volume); status.Of(err) == status.Corrupt {
		return true, nil
	}
	return false, err
}

func seriesOf(volume, id string) string {
	if m := idTime().FindStringSubmatch(id); m != nil {
		return volume + "/" + m[1]
	}
	return volume
}

// retiredDir has an empty file SUBJECT-GENERATION-TIME-WHY for each time that a cluster has stopped using a subject.
const retiredDir = "retired/"

// Resumed is the reason in a note that calls a move off. It applies to a generation, whatever its time.
const Resumed = "resumed"

func retiredSubject(cluster, id string) string { return plainName([]byte(cluster + " " + id))[:32] }

// Retire records that a cluster has stopped using a subject at a time of its own clock. why is one word.
func (r *Repo) Retire(ctx context.Context, cluster string, l Lineage, unixNs int64, why string) error {
	return r.putEmpty(ctx, fmt.Sprintf("%s%s-%d-%d-%s", retiredDir, retiredSubject(cluster, l.ID), l.Generation, unixNs, why))
}

// Retired returns a function that says why the subject of a backup has been retired since, or returns "".
func (r *Repo) Retired(ctx context.Context) (func(*Index) string, error) {
	type note struct {
		generation uint64
		unixNs     int64
		why        string
	}
	latest, resumed := map[string]note{}, map[string]uint64{}
	err := r.listNames(ctx, retiredDir, func(path string) error {
		var subject string
		var n note
		_, err := fmt.Sscan(strings.ReplaceAll(path[len(retiredDir):], "-", " "), &subject, &n.generation, &n.unixNs, &n.why)
		switch {
		case err != nil: // other files are not cairn's
		case n.why == Resumed:
			resumed[subject] = max(resumed[subject], n.generation)
		case n.unixNs > latest[subject].unixNs:
			latest[subject] = n
		}
		return nil
	})
	return func(x *Index) string {
		subject := retiredSubject(x.ClusterUUID, x.Lineage.ID)
		switch n, until := latest[subject], resumed[subject]; {
		case until > 0 && until >= x.Lineage.Generation && (x.Lineage.Successor != "" || until >= n.generation):
			return Resumed
		case n.generation >= x.Lineage.Generation && n.unixNs >= x.CutUnixNs:
			return n.why
		}
		return ""
	}, err
}
