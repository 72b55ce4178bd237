// This file groups findings by their cause, for an overview whose size does not depend on the number
// of volumes.

package health

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
)

// causes finds the host or store that explains a volume's trouble.
type causes struct {
	away    map[string]offlineStore
	down    map[string]bool
	volumes map[uint64]*Volume
}

func (w *Cluster) causes(now time.Time) causes {
	c := causes{w.offlineStores(now), map[string]bool{}, map[uint64]*Volume{}}
	for _, h := range w.Hosts {
		c.down[h.Name] = !h.Up
	}
	for i := range w.Volumes {
		c.volumes[w.Volumes[i].ID] = &w.Volumes[i]
	}
	return c
}

// of returns the cause, or "". Of several it names the one that matters most: the host that should
// serve the volume, then what is offline, then what resyncs. A clone also depends on its origins' replicas.
func (c causes) of(v *Volume) (cause string) {
	if c.down[v.Holder] {
		return "hosts/" + v.Holder
	}
	for depth := 0; v != nil && depth <= len(c.volumes); depth++ {
		for _, m := range v.Members {
			switch a, offline := c.away[m.Store]; {
			case c.down[m.Host]:
				return "hosts/" + m.Host
			case offline && !a.serves(), a.slow && !m.InSync:
				return "stores/" + m.Store
			case !m.InSync:
				cause = cmp.Or(cause, "hosts/"+m.Host)
			}
		}
		if v.Origin == nil {
			break
		}
		v = c.volumes[v.Origin.VolumeID]
	}
	return cause
}

// Problem is a finding together with those that it causes.
type Problem struct {
	_ struct{} `doc:"a finding together with those that it causes, and the severity of the worst"`

	Finding               // its severity is that of the worst of them all
	Effects     []Finding `json:"effects" doc:"the worst 20 of them"`
	EffectCount int       `json:"effectCount" doc:"number of the findings that it causes"`
	Unavailable Names     `json:"unavailable" doc:"the volumes that it makes unavailable"`
	Degraded    Names     `json:"degraded" doc:"the volumes that it makes degraded"`
}

// Names is the beginning of a list of names.
type Names struct {
	_ struct{} `doc:"the beginning of a list of names"`

	Count int      `json:"count" doc:"length of the whole list"`
	First []string `json:"first" doc:"the first 20 names"`
}

// listed is the number of names and effects that an overview lists of each kind.
const listed = 20

// Add appends a name.
func (n *Names) Add(name string) {
	if n.Count++; len(n.First) < listed {
		n.First = append(n.First, name)
	}
}

// ByCause groups the cluster's findings, and returns the worst problems first.
func (w *Cluster) ByCause(now time.Time) []Problem {
	out, groups := []Problem{}, map[string][]Finding{}
	var order []string
	for i, f := range w.Evidence {
		key := cmp.Or(f.Cause, fmt.Sprint(i))
		if groups[key] == nil {
			order = append(order, key)
		}
		groups[key] = append(groups[key], f)
	}
	at := map[string]int{}
	for i, key := range order {
		at[key], out = i, append(out, problemOf(groups[key]))
	}
	causes := w.causes(now)
	for _, v := range w.Volumes {
		switch i, known := at[causes.of(&v)]; {
		case known && v.Health == state.Unavailable:
			out[i].Unavailable.Add(v.Name)
		case known && v.Health == state.Degraded:
			out[i].Degraded.Add(v.Name)
		}
	}
	slices.SortStableFunc(out, func(a, b Problem) int { return Rank(b.Severity) - Rank(a.Severity) })
	return out
}

// problemOf combines findings with the same cause.
func problemOf(fs []Finding) (p Problem) {
	slices.SortStableFunc(fs, func(a, b Finding) int { return Rank(b.Severity) - Rank(a.Severity) })
	worst := fs[0]
	switch root := slices.IndexFunc(fs, func(f Finding) bool { return f.Object == f.Cause }); {
	case root >= 0:
		p.Finding = fs[root]
		fs = slices.Delete(fs, root, root+1)
	case len(fs) == 1:
		p.Finding, fs = worst, nil
	default: // the host or store itself is well again
		kind, name, _ := strings.Cut(worst.Cause, "/")
		if kind == "stores" {
			name = name[:min(len(name), 8)]
		}
		p.Finding = Finding{What: fmt.Sprintf("%s concern the replicas on %s %s", units.Count(len(fs), "finding"), strings.TrimSuffix(kind, "s"), name),
			Since: worst.Since, Object: worst.Cause, Cause: worst.Cause}
	}
	code := cmp.Or(p.Code, worst.Code)
	p.Code, p.Severity = code, worst.Severity
	p.Effects, p.EffectCount = fs[:min(len(fs), listed)], len(fs)
	return p
}

// recentBackup is the age up to which a backup counts as recent, unless its policy makes fewer.
const recentBackup = 48 * time.Hour

// LastBackup returns the time of a volume's newest good backup by a policy, or "", and whether that is
// recent. w may be nil.
func (w *Protection) LastBackup(volume uint64) (created string, recent bool) {
	if w == nil {
		return "", false
	}
	v := w.Volume(volume)
	if v == nil || v.Backup == nil {
		return "", false
	}
	limit := int64(recentBackup / time.Second)
	for _, p := range w.Policies {
		if p.Repository != "" && slices.Contains(v.Policies, p.Name) {
			limit = max(limit, 2*cmp.Or(p.BackupEverySeconds, p.EverySeconds))
		}
	}
	return v.Backup.Created, v.Backup.AgeSeconds <= limit
}
