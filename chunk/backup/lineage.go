// This file has what a cluster needs to follow the backups of another.

package backup

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Lineage identifies the volume or VM of a backup in all clusters.
type Lineage struct {
	ID         string `json:"id"`
	Generation uint64 `json:"generation"`          // rises with each promotion
	Successor  string `json:"successor,omitempty"` // of a final backup: the cluster that may promote it
}

// ByLineage orders the backups of one subject from oldest to newest.
func ByLineage(a, b *Index) int {
	return cmp.Or(cmp.Compare(a.Lineage.Generation, b.Lineage.Generation), cmp.Compare(a.CutUnixNs, b.CutUnixNs))
}

// recentDepth limits how far Recent goes back in one series.
const recentDepth = 16

// Recent returns the newest undamaged backups and documents, without their chunks. It reads each series,
// which is what one policy has stored under one name, backwards until enough accepts a backup.
func (r *Repo) Recent(ctx context.Context, enough func(*Index) bool) (recent []*Index, err error) {
	all, err := r.indexFiles(ctx, "")
	if err != nil {
		return nil, err
	}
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

func seriesOf(volume, id string) string {
	if m := idTime.FindStringSubmatch(id); m != nil {
		return volume + "/" + m[1]
	}
	return volume
}

// retiredDir has an empty file SUBJECT-GENERATION-TIME-WHY for each time that a cluster has stopped using a subject.
const retiredDir = "retired/"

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
	latest := map[string]note{}
	err := r.listNames(ctx, retiredDir, func(path string) error {
		var subject string
		var n note
		_, err := fmt.Sscan(strings.ReplaceAll(path[len(retiredDir):], "-", " "), &subject, &n.generation, &n.unixNs, &n.why)
		if err == nil && n.unixNs > latest[subject].unixNs { // other files are not cairn's
			latest[subject] = n
		}
		return nil
	})
	return func(x *Index) string {
		if n := latest[retiredSubject(x.ClusterUUID, x.Lineage.ID)]; n.generation >= x.Lineage.Generation && n.unixNs >= x.CutUnixNs {
			return n.why
		}
		return ""
	}, err
}
