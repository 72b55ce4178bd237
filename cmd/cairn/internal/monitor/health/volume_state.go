package health

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// The metadata leader (package meta/leader) computes each volume's health. This file turns it into
// findings, so that the exit status of `cairn status` is never better than the health of the worst
// volume.

// HealthText is the health with its reason.
func (w *Volume) HealthText() string {
	if w.HealthReason == "" {
		return w.Health
	}
	return w.Health + ": " + w.HealthReason
}

// notServed applies a host's direct reply, which is newer than its last heartbeat.
func (w *Volume) notServed(why string) {
	if w.Health != state.Unavailable {
		w.Health, w.HealthReason = state.Unavailable, "attached on "+w.Holder+", which does not serve it: "+why
	}
}

// Count is the number of volumes in one state of health.
func (w *Cluster) Count(health string) (n int) {
	for i := range w.Volumes {
		if w.Volumes[i].Health == health {
			n++
		}
	}
	return n
}

// Headline returns the first line of `cairn status`, or "" if there are problems to list instead.
func (w *Cluster) Headline() string {
	switch degraded := w.Count(state.Degraded); {
	case len(w.Problems) > 0:
		return ""
	case degraded > 0:
		return "no failures; " + units.Count(degraded, "volume") + " degraded"
	}
	return state.Healthy
}

// volumeFindings returns the findings of all volumes. Volumes with the same state and reason share
// one finding; the details of single volumes follow.
func volumeFindings(w *Cluster, now time.Time) []Finding {
	type group struct {
		health, reason, severity string
		failed                   string // see causes.of
		cause                    pb.VolumeHealth_Cause
	}
	var order []group
	first := map[group]*Volume{}
	var details []Finding
	names, causes := map[group][]string{}, w.causes(now)
	for _, v := range w.Volumes {
		own := slices.Concat(serviceHealth(v, w.domainsFor(v), now), damageHealth(w, v, causes.away), volumeHealth(v, causes.away, w.domainsFor(v)))
		adviseFinish(own, v, causes.away, w.StateVersion())
		cause := causes.of(&v)
		for _, f := range own {
			f.Object, f.Cause = "volumes/"+v.Name, cmp.Or(f.Cause, cause)
			details = append(details, f)
		}
		h := v.assessed
		if severity := severityOf(h, own); severity != "" {
			g := group{h.State, h.Reason, severity, cause, h.Cause}
			if names[g] == nil {
				order, first[g] = append(order, g), &v
			}
			names[g] = append(names[g], v.Name)
		}
	}
	var out []Finding
	for _, g := range order {
		code, next := remedy(g.cause, names[g][0])
		f := Finding{Code: code, Severity: g.severity, What: fmt.Sprintf("%s %s: %s", units.Count(len(names[g]), "volume"), g.health, g.reason), Next: next, Cause: g.failed, Affected: names[g]}
		switch g.health {
		case state.Unavailable:
			f.Means = "reads or writes wait or fail: " + units.Some(names[g])
			f.Next = causes.withLostHost(first[g], g.cause, f.Next)
		case state.Degraded:
			f.Means = "usable, with less redundancy: " + units.Some(names[g])
		}
		out = append(out, f)
	}
	return append(out, details...)
}

// withLostHost completes the advice for an unavailable volume that waits for a host that is down.
func (c causes) withLostHost(v *Volume, cause pb.VolumeHealth_Cause, next string) string {
	host := strings.TrimPrefix(c.of(v), "hosts/")
	if i := slices.IndexFunc(v.Members, func(m Member) bool { return m.InSync && c.down[m.Host] }); i >= 0 && !c.down[v.Holder] {
		host = v.Members[i].Host
	} else if !c.down[host] || !c.down[v.Holder] && cause != pb.VolumeHealth_ORIGIN {
		return next
	}
	switch cause {
	case pb.VolumeHealth_UNSERVED:
		if host != v.Holder || v.assessed.GetReplicasLeft() == 0 { // a takeover would wait too
			next = "service resumes when the cause is gone"
		}
	case pb.VolumeHealth_REPLICAS, pb.VolumeHealth_ORIGIN:
	default:
		return next
	}
	return fmt.Sprintf("%s; if %s will not return, run `cairn host lost %[2]s`", next, host)
}

// severityOf returns the severity of the finding that a volume's health needs in addition to its
// detailed findings, or "" if it needs none.
func severityOf(h *pb.VolumeHealth, details []Finding) string {
	severity := Warning
	switch {
	case h == nil || h.State == state.Healthy:
		return ""
	case h.Cause == pb.VolumeHealth_CLOSED, h.Cause == pb.VolumeHealth_WANTED: // closedHealth and replicaCountHealth report these
		return ""
	case h.State == state.Unavailable:
		return Critical
	case h.Expected:
		severity = Notice
	}
	if h.Cause != pb.VolumeHealth_ORIGIN && h.Cause != pb.VolumeHealth_SHARED_DOMAIN && slices.ContainsFunc(details, func(f Finding) bool { return Rank(f.Severity) >= Rank(severity) }) {
		return ""
	}
	return severity
}

// remedy returns the finding's code and advice for a cause, with one of the volumes as the example.
func remedy(cause pb.VolumeHealth_Cause, volume string) (code, next string) {
	switch cause {
	case pb.VolumeHealth_UNSERVED:
		code, next = "volumes-unserved", "service resumes when the cause is gone; `cairn volume attach "+volume+" --takeover` serves it on another host"
	case pb.VolumeHealth_KEY:
		code, next = "volumes-lack-key", "start a host that has the key, or add it to a host's configuration as a [[key]] and restart that host"
	case pb.VolumeHealth_ORIGIN:
		code, next = "volumes-lack-origin", "a clone reads from its origin's replicas: bring those back; `cairn volume show "+volume+"` names the origin"
	case pb.VolumeHealth_DAMAGE:
		code, next = "volumes-damaged", "`cairn volume show "+volume+"` names the stores, and `cairn store show STORE` lists their damaged blocks"
	case pb.VolumeHealth_SHARED_DOMAIN:
		code, next = "volumes-share-domain", "a disk has moved, or a host's labels have changed: once a failure domain without a replica has a store, "+
			"empty one of the two with `cairn store drain ID`, then run `cairn store resume ID`"
	default:
		code, next = "volumes-lack-replicas", "replicas resync automatically while their stores are up; `cairn volume show "+volume+"` lists them"
	}
	return code, next
}
