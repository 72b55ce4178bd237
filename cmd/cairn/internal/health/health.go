// Package health says what is wrong in a picture of a cluster: evidence, what it means,
// and what to do.
//
// Duty: the picture, as programs read it in JSON, and findings from it alone. Layer: F3.
// It asks nobody and prints nothing.
package health

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Severities of a finding.
const (
	Info     = "info"     // all is as good as this cluster can have it: no problem
	Notice   = "notice"   // as somebody has asked for, or soon worth a look
	Warning  = "warning"  // something is gone, nothing is lost
	Critical = "critical" // one more loss takes data or service away, or has
)

// Rank orders severities: -1 info, 0 notice, 1 warning, 2 critical.
func Rank(severity string) int { return slices.Index([]string{Notice, Warning, Critical}, severity) }

// Finding is something that is wrong: evidence, not a colour.
type Finding struct {
	Severity string `json:"severity"`
	What     string `json:"what"`
	Since    string `json:"since,omitempty"` // when it began, or that nobody knows
	Means    string `json:"means,omitempty"` // for which volumes, what
	Next     string `json:"next,omitempty"`  // what happens by itself, or what to do
}

// sentence is the finding in one line.
func (f Finding) sentence() string {
	s := f.What
	if f.Since != "" {
		s += " (since " + f.Since + ")"
	}
	for _, more := range []string{f.Means, f.Next} {
		if more != "" {
			s += "; " + more
		}
	}
	return s
}

func NoMetadata(err error) Finding {
	if errors.Is(err, status.Permission) {
		return Finding{Severity: Critical, What: "how the cluster is cannot be seen from here", Next: err.Error()}
	}
	return Finding{Critical, "the metadata service does not answer: " + strings.TrimPrefix(err.Error(), "the metadata service gives no answer: "), "",
		"guests go on reading, and writing where space is allocated, while every store with a copy answers; nothing can be attached, allocated, excluded or changed",
		"it comes back by itself when a majority of its nodes is up"}
}

// Thresholds of what a metadata node's disk has left, in bytes.
const (
	metaDiskWarning  = 1 << 30
	metaDiskCritical = 256 << 20
)

// Findings looks for what is wrong in a picture of the cluster. It is pure.
func Findings(w *Cluster, now time.Time) (out []Finding) {
	w.rooms = map[string]room{}
	defer func() { w.rooms = nil }()
	out = append(out, metaHealth(w)...)
	out = append(out, metaNodeHealth(w)...)
	out = append(out, clockHealth(w)...)
	out = append(out, programHealth(w)...)
	out = append(out, keyHealth(w)...)
	out = append(out, retryHealth(w)...)
	if len(w.Hosts) == 0 {
		out = append(out, Finding{Severity: Warning, What: "no host has joined the cluster yet", Means: "no volume can be created", Next: "start `cairn host run` on each; the log of one that runs says what it waits for"})
	}
	out = append(out, accessHealth(w)...)
	for _, h := range w.Hosts {
		out = append(out, hostHealth(w, h, now)...)
	}
	out = append(out, diskHealth(w)...)
	out = append(out, witnessHealth(w)...)
	if len(w.Unguarded) > 0 && len(w.Hosts) > 1 {
		out = append(out, Finding{Severity: Info, What: "VMs run on hosts without a guard: " + units.Some(w.Unguarded),
			Means: "if such a host hangs, its VMs start elsewhere after 30 s, and the old guests may still run: their disks are safe, what else they do is not",
			Next:  "set `guard` in host.toml; with `cairn up --processes` there are guards"})
	}
	out = append(out, spaceHealth(w)...)
	out = append(out, wantingHealth(w)...)
	out = append(out, volumeFindings(w, now)...)
	for _, d := range w.DownVMs {
		out = append(out, d.finding())
	}
	for _, t := range w.Tenants {
		for _, q := range []struct {
			what        string
			used, quota uint64
		}{{"sizes", t.Logical, t.LogicalQuota}, {"space", t.Physical, t.PhysicalQuota}} {
			if q.quota > 0 && q.used*100 >= q.quota*state.PoolCritical {
				out = append(out, Finding{Severity: Notice, What: fmt.Sprintf("tenant %s has used %s of its quota of %s", t.Name, OfQuota(q.used, q.quota), q.what),
					Means: "its volumes cannot grow, be written to in new places, or be created, beyond it", Next: "remove volumes, or raise it with `cairn tenant set`"})
			}
		}
	}
	return out
}

func metaHealth(w *Cluster) (out []Finding) {
	ms, announced := w.Meta, true // all that do not answer are in maintenance
	voters, up, newest, uses := 0, 0, uint32(0), uint32(0)
	var silent, older, since []string
	for _, m := range ms {
		newest, uses = max(newest, m.Knows), max(uses, m.Uses)
	}
	at := map[uint64]MetaNode{}
	for _, m := range ms {
		name := cmp.Or(m.Name, m.Addr)
		if m.Role == "learner" {
			out = append(out, Finding{Severity: Notice, What: fmt.Sprintf("metadata node %s learns and does not vote yet", name), Next: "`cairn meta add` finishes when it has caught up"})
			continue
		}
		voters++
		if m.State == "unreachable" {
			silent, announced = append(silent, name), announced && w.inMaintenance(m)
			m.Heard = cmp.Or(m.Heard, "some time before the leader was elected")
			if !slices.Contains(since, m.Heard) {
				since = append(since, m.Heard)
			}
			continue
		}
		up++
		if m.Knows < newest {
			older = append(older, fmt.Sprintf("%s (%d)", name, m.Knows))
		}
		if o, ok := at[m.Applied]; ok && o.StateHash != m.StateHash {
			out = append(out, Finding{Critical, fmt.Sprintf("metadata nodes %s and %s have different states after the same command %d", o.Name, name, m.Applied), "",
				"one of the two is wrong", "stop the one that does not lead, move its directory away and start it: it gets everything from the others"})
		}
		at[m.Applied] = m
		if m.FreeBytes > 0 && m.FreeBytes < metaDiskWarning {
			sev := Warning
			if m.FreeBytes < metaDiskCritical {
				sev = Critical
			}
			out = append(out, Finding{sev, fmt.Sprintf("metadata node %s has %s left on its disk", name, ids.FormatSize(m.FreeBytes)), "",
				"below 64 MiB it refuses what is new, below 16 MiB everything", "make room there; it goes on by itself"})
		}
	}
	if len(older) > 0 {
		out = append(out, Finding{Notice, fmt.Sprintf("metadata nodes run programs of different versions: the newest knows state version %d, %s older ones", newest, strings.Join(older, ", ")), "",
			fmt.Sprintf("the cluster uses version %d; what is newer is refused, and the others may still go back", uses), "upgrade these nodes too; the newer version is then used by itself"})
	}
	if len(silent) > 0 {
		left := up - voters/2 - 1
		sev, means := Warning, fmt.Sprintf("%d more may fail before nothing can be changed", max(0, left))
		if left <= 0 {
			sev = Critical
		}
		if left < 0 {
			means = "nothing can be changed; guests go on while every store with a copy answers"
		}
		f := Finding{Severity: sev, What: fmt.Sprintf("metadata node %s does not answer: %d of %d do", strings.Join(silent, ", "), up, voters), Since: strings.Join(since, ", "), Means: means,
			Next: "start it again; if its machine is lost, `cairn meta add --replace`"}
		if announced && left >= 0 {
			f.Severity, f.What, f.Next = Notice, f.What+"; its machine is in maintenance", "it rejoins when its machine is back; take no other machine down until then"
		}
		out = append(out, f)
	}
	return out
}

func hostHealth(w *Cluster, h Host, now time.Time) (out []Finding) {
	if h.Drained {
		out = append(out, drainHealth(w, h))
	}
	if h.Away != "" && h.Up {
		out = append(out, maintenanceHealth(h))
	}
	if !h.Up {
		since := "some time before the metadata leader was elected: it has not been heard of since"
		switch {
		case h.LastSeenMs >= 0:
			since = units.Time(now.Add(-time.Duration(h.LastSeenMs) * time.Millisecond).UnixNano())
		case h.toldUnixNs > 0:
			since = units.Time(h.toldUnixNs) + " at the latest"
		}
		var copies, held []string
		for _, v := range w.Volumes {
			for _, m := range v.Members {
				if n := len(copies); m.Host == h.Name && (n == 0 || copies[n-1] != v.Name) { // once each
					copies = append(copies, v.Name)
				}
			}
			if v.Holder == h.Name {
				held = append(held, v.Name)
			}
		}
		means, next := "no volume has a copy there", "it takes part again by itself when it is back"
		if len(copies) > 0 {
			means = "without their copy there: " + units.Some(copies)
			next = "the copies catch up by themselves when it is back; what stays away for longer than replace_after (10 minutes) is made on other hosts with room"
		}
		if len(held) > 0 {
			means += fmt.Sprintf("; attached there and without service: %s", units.Some(held))
			next += "; `cairn volume attach --takeover` serves a volume elsewhere"
		}
		f := Finding{Warning, "host " + h.Name + " is down", since, means, next}
		if why, wayOut := w.keyTrouble("host", h.Name, h.Control); why != "" {
			f.What, f.Next = f.What+": "+why, wayOut
		}
		out = append(out, h.announced(f))
		return out
	}
	if h.Silent {
		out = append(out, h.announced(Finding{Severity: Warning, What: fmt.Sprintf("host %s sends heartbeats and does not answer this machine at %s within %v", h.Name, h.Control, HostWait),
			Means: "what it does for its volumes is not known here, and commands on it fail", Next: "see whether its process hangs (its log), and whether this machine reaches that address"}))
	}
	if h.VMsOpen != "" {
		out = append(out, Finding{Severity: Notice, What: fmt.Sprintf("VMs are not isolated from host %s: %s", h.Name, h.VMsOpen),
			Means: "a guest that breaks out of QEMU can do there what cairn can", Next: "run the host's process as root, or let its user have user namespaces; VMs are isolated from their next start on"})
	}
	if h.VMsTrouble != "" {
		out = append(out, Finding{Severity: Warning, What: fmt.Sprintf("VMs of host %s %s", h.Name, h.VMsTrouble), Next: "`systemctl status cairn-guard` there says whether it runs; what it lacks it asks for again all the time"})
	}
	for _, s := range h.Stores {
		switch {
		case s.Retired:
			out = append(out, retiredHealth(w, h, s)...)
		case s.State != "ok" && !s.noRoom(): // of that spaceHealth tells
			out = append(out, storeHealth(w, h, s))
		}
	}
	return out
}

func storeHealth(w *Cluster, h Host, s Store) Finding {
	f := Finding{Severity: Warning, What: fmt.Sprintf("store %s on host %s: %s", s.ID[:8], h.Name, s.State), Means: "no volume has a copy there",
		Next: fmt.Sprintf("replace the disk, and `cairn store retire %s`: what was there is made again from the other copies", s.ID[:8])}
	if s.State == "down" {
		f.What = fmt.Sprintf("store %s: host %s is up and does not have it open", s.ID[:8], h.Name)
		f.Next = "connect or mount its disk, and the host opens it; if the disk is lost, " + f.Next
	}
	oldest := int64(0)
	for _, v := range w.Volumes {
		for _, m := range v.Members {
			if m.Store == s.ID && m.OutUnixNs > 0 && (oldest == 0 || m.OutUnixNs < oldest) {
				oldest = m.OutUnixNs
			}
		}
	}
	if oldest > 0 {
		f.Since = units.Time(oldest)
	}
	if copies := w.CopiesOn(s.ID); len(copies) > 0 {
		f.Means = fmt.Sprintf("its copies are left out, the others serve: %s", units.Some(copies))
	}
	return f
}

// retiredHealth says how far a retirement is; one that is over and whose disk is
// gone is no news any more.
func retiredHealth(w *Cluster, h Host, s Store) []Finding {
	copies := w.CopiesOn(s.ID)
	f := Finding{Severity: Notice, What: fmt.Sprintf("store %s on host %s is retired: it gets nothing new", s.ID[:8], h.Name), Means: "nothing is left there", Next: "its disk may go; `cairn store rm` then forgets it"}
	switch {
	case len(copies) > 0:
		f.Means, f.Next = "still there: copies of "+units.Some(copies), "they go to other stores by themselves, if there is room"
	case s.State == "down":
		return nil
	}
	if short, in := w.Short(); len(short) > 0 {
		f.Severity = Warning
		f.What = fmt.Sprintf("store %s on host %s is retired: it gets nothing new but what has no other place", s.ID[:8], h.Name)
		f.Means += fmt.Sprintf("; new chunks of %s go there too, so that they can be written to", units.Some(short))
		f.Next = fmt.Sprintf("it cannot be emptied: these volumes want more copies in different places than the %s in service; add a store, or want fewer copies (`cairn volume set --replicas`)", in)
	}
	f.Next += fmt.Sprintf("; `cairn store retire --undo %s` puts it into service again", s.ID[:8])
	return []Finding{f}
}

// badHealth says which blocks of a volume's copies cannot be read.
func badHealth(v Volume, away map[string]awayStore) (out []Finding) {
	good := 0 // copies that may have what another one lacks
	for _, m := range v.Members {
		if a, gone := away[m.Store]; m.InSync && (!gone || a.full) {
			good++
		}
	}
	for _, m := range v.Members {
		if m.BadBlocks == 0 {
			continue
		}
		f := Finding{Severity: Warning, What: fmt.Sprintf("volume %s: its copy on host %s (store %s) has %s", v.Name, m.Host, m.Store[:8], units.Count(int(m.BadBlocks), "damaged block")),
			Means: "they are read from the other copies; those that no copy has are answered with an I/O error",
			Next:  "its gateway writes them anew from a good copy within a minute; what stays has none, until it is written over. A disk that does it again should go: `cairn store retire " + m.Store[:8] + "`"}
		if v.Holder == "" {
			f.Next = "they are written anew when it is attached: `cairn volume attach " + v.Name + "`"
		}
		if v.Replicas == 1 || good < 2 {
			f.Severity, f.Means = Critical, "no other copy can be asked: their reads are answered with an I/O error, everything else is well"
			f.Next = "they are well again once they are written over: restore them from a backup, or what its guest finds broken; `cairn store show " + m.Store[:8] + "` lists them"
		}
		out = append(out, f)
	}
	return out
}

// room is how many failure domains of a kind have a store in service.
type room struct {
	label   string
	domains int
	all     int // those out of service too
}

func (r room) String() string {
	return units.Count(r.domains, r.label)
}

// drainHealth says how far a drain is, and what it cannot do.
func drainHealth(w *Cluster, h Host) Finding {
	f := Finding{Severity: Notice, What: fmt.Sprintf("host %s is drained: it gets nothing new", h.Name), Means: "nothing is left there",
		Next: "`cairn host resume " + h.Name + "` ends it; `cairn host rm " + h.Name + "` forgets the host"}
	var copies, held, stuck, short []string
	in := ""
	for _, v := range w.Volumes {
		r := w.room(v)
		few := r.domains < int(v.Replicas)
		if few {
			short, in = append(short, v.Name), r.String()
		}
		if slices.ContainsFunc(v.Members, func(m Member) bool { return m.Host == h.Name }) {
			if copies = append(copies, v.Name); few {
				stuck = append(stuck, v.Name)
			}
		}
		if v.Holder == h.Name {
			held = append(held, v.Name)
		}
	}
	if len(short) > 0 {
		f.What = fmt.Sprintf("host %s is drained: it gets nothing new but what has no other place", h.Name)
		f.Severity = Warning
	}
	var left []string
	if len(copies) > 0 {
		left = append(left, "copies of "+units.Some(copies))
	}
	if len(held) > 0 {
		left = append(left, "attached there: "+units.Some(held))
	}
	if len(left) == 0 && len(short) == 0 {
		return f
	}
	if len(left) == 0 {
		left = []string{"nothing"}
	}
	f.Means, f.Next = "still there: "+strings.Join(left, "; "), "copies go to other hosts by themselves; `cairn host resume "+h.Name+"` ends it"
	if len(held) > 0 {
		f.Next += fmt.Sprintf("; what is attached by hand stays: `cairn volume attach %s --host … --hand-over` moves it", held[0])
	}
	if len(short) > 0 {
		f.Means += fmt.Sprintf("; new chunks of %s go there too, so that they can be written to", units.Some(short))
	}
	if len(stuck) > 0 {
		f.Next = fmt.Sprintf("it cannot finish: %s want more copies in different places than the %s in service; add a host, or fewer copies (`cairn volume set --replicas`); `cairn host resume %s` ends it", units.Some(stuck), in, h.Name)
	}
	return f
}

// maxClockOff is how far a clock may be off before somebody is told.
const maxClockOff = 10 * time.Second

// clockHealth compares clocks with this machine's; if most are off by about the
// same, it is this one that is.
func clockHealth(w *Cluster) (out []Finding) {
	const dependsNot = "; reads and writes do not depend on it"
	var all []int64
	for _, m := range w.Meta {
		if m.State != "unreachable" {
			all = append(all, m.ClockMs)
		}
	}
	for _, h := range w.Hosts {
		if h.Answers {
			all = append(all, h.ClockMs)
		}
	}
	slices.Sort(all)
	mine, whose := int64(0), "this machine's"
	if n := len(all); n > 2 && apart(all[n/2]) {
		mine, whose = all[n/2], "most others'"
		out = append(out, Finding{Severity: Notice, What: fmt.Sprintf("the clock of this machine is %s that of most of the cluster", off(-mine)), Means: "what is said here of times is off by as much",
			Next: "set it (chrony, ntpd)" + dependsNot})
	}
	compare := func(severity, who string, ms int64, means string) {
		if apart(ms - mine) {
			out = append(out, Finding{Severity: severity, What: fmt.Sprintf("the clock of %s is %s %s", who, off(ms-mine), whose), Means: means,
				Next: "set it (chrony, ntpd), there or here" + dependsNot})
		}
	}
	for _, m := range w.Meta {
		if m.State != "unreachable" {
			compare(Warning, "metadata node "+m.Name, m.ClockMs, "the cluster goes by the clocks of most metadata nodes; if another one fails or goes wrong, dates are wrong too. Deadlines are measured: nothing is deleted early")
		}
	}
	for _, h := range w.Hosts {
		if h.Answers {
			compare(Notice, "host "+h.Name, h.ClockMs, "its log has wrong times")
		}
	}
	return out
}

func apart(ms int64) bool { return (time.Duration(ms) * time.Millisecond).Abs() >= maxClockOff }

// off says how a clock differs.
func off(ms int64) string {
	d := (time.Duration(ms) * time.Millisecond).Round(time.Second)
	if d < 0 {
		return fmt.Sprintf("%v behind", -d)
	}
	return fmt.Sprintf("%v ahead of", d)
}

// erredFor is for how long a request that was answered with an error is told.
const erredFor = time.Hour

// serviceHealth says why a volume's users wait, or had errors.
func serviceHealth(v Volume, r room, now time.Time) (out []Finding) {
	if at := time.Unix(0, v.erredAt); v.erred > 0 && now.Sub(at) < erredFor {
		f := Finding{Severity: Critical, What: fmt.Sprintf("volume %s: requests of its users were answered with an error (%d of them, the last at %s: %s)", v.Name, v.erred, units.Time(v.erredAt), v.erredBy),
			Means: "its guest sees them, and may have gone read-only", Next: "if a block has no good copy left, `cairn store scrub` tells which, and it is well again once it is written over, from a backup; new requests go through where copies are whole. This is told for an hour"}
		if why, ok := strings.CutPrefix(v.serves, "serving: "); ok {
			f.Next = why
		}
		if v.erredBy == status.NoSpace.String() {
			f.Severity = Warning
			f.Means, f.Next = "new places of it cannot be written to", "stores, or its tenant's quota, are full, or the rest is set aside for thick volumes: `cairn df`, `cairn tenant ls`; new requests go through when there is room. This is told for an hour"
			if r.domains < int(v.Replicas) {
				f.Next = fmt.Sprintf("it wants %d copies in different places, and stores are in service in %s: add stores, or want fewer copies (`cairn volume set --replicas`). Else ", v.Replicas, r) + f.Next
			}
		}
		out = append(out, f)
	}
	if v.serves != "" && !strings.HasPrefix(v.serves, "serving") {
		out = append(out, Finding{Severity: Critical, What: fmt.Sprintf("volume %s does not serve on host %s: %s", v.Name, v.Holder, v.serves), Means: "its reads and writes wait",
			Next: "it serves by itself once that is over"})
	}
	if v.full > 0 {
		out = append(out, Finding{Severity: Critical, What: fmt.Sprintf("volume %s: writes wait for room on %s (%d of them)", v.Name, strings.Join(v.fullOn, ", "), v.full), Means: "its user hangs; nothing is lost, and reads go on",
			Next: "they go on by themselves when there is room: add a store, or remove or trim data"})
	}
	return out
}

func level(percent uint64) string {
	switch {
	case percent >= state.PoolCritical:
		return Critical
	case percent >= state.PoolWarning:
		return Warning
	case percent >= state.PoolNotice:
		return Notice
	}
	return ""
}

// whenFull says when room is used up at the rate seen lately.
func whenFull(room uint64, perSecond int64, watched time.Duration) string {
	switch {
	case watched < time.Minute:
		return "how fast it fills is not known yet"
	case perSecond <= 0:
		return "it does not fill now"
	}
	left := time.Duration(min(room/uint64(perSecond), 1<<31)) * time.Second
	return fmt.Sprintf("at the rate of the last %v (%s/s) it is full in %v", watched.Round(time.Minute), ids.FormatSize(uint64(perSecond)), left.Round(time.Minute))
}

type awayStore struct {
	why    string
	unixNs int64 // 0: nobody knows
	full   bool  // it is there, and has no room for new data

	expected bool // its host is in maintenance
}

// closedHealth is of volumes that cannot be used as they are; hopeless: nothing else about
// them matters.
func closedHealth(v Volume) (out []Finding, hopeless bool) {
	if v.Closed {
		out = append(out, Finding{Severity: Warning, What: fmt.Sprintf("volume %s came out of a metadata backup and is closed", v.Name), Means: "it cannot be attached",
			Next: "`cairn volume trust " + v.Name + "`, or --all, once all hosts are up"})
	}
	more, hopeless := LeftHealth(v)
	return append(out, more...), hopeless
}

// volumeHealth says what is missing of a volume's copies, which stands for all
// of its chunks that lie there: what is out of sync, and what cannot be reached.
func volumeHealth(v Volume, away map[string]awayStore, r room) []Finding {
	out, hopeless := closedHealth(v)
	if hopeless {
		return out
	}
	var missing, joining, unreached []string
	oldest, expected := int64(0), true
	for _, m := range v.Members {
		a, gone := away[m.Store]
		if gone = gone && !a.full; m.InSync && !gone {
			continue
		}
		name := fmt.Sprintf("%s on %s", m.Store[:min(8, len(m.Store))], m.Host)
		switch {
		case gone:
			name += ": " + a.why
		case m.State == "joining":
			joining = append(joining, fmt.Sprintf("%s has got %s%s", name, ids.FormatSize(m.JoinedBytes), m.left()))
			name += ": catching up"
		case a.full:
			name += ": no room there, and the other copies have some"
		case v.Holder != "":
			name += ": well, and not reached by " + v.Holder
			unreached = append(unreached, m.Host)
		}
		if m.Older {
			name += ", which may be an older copy of itself"
		}
		missing, expected = append(missing, name), expected && a.expected
		at := m.OutUnixNs
		if m.InSync {
			at = a.unixNs
		}
		if at > 0 && (oldest == 0 || at < oldest) {
			oldest = at
		}
	}
	if len(missing) == 0 {
		return out
	}
	left := int(v.Replicas) - len(missing) // if one chunk is on all of them
	if h := v.assessed; h != nil && h.State != Unknown {
		left, expected = int(min(h.ReplicasLeft, v.Replicas-1)), expected || h.Expected
	}
	f := Finding{Severity: Warning, What: fmt.Sprintf("volume %s: %d of its %d stores are out of sync or away (%s)", v.Name, len(missing), len(v.Members), units.Some(missing)), Since: "a time that was not noted"}
	if oldest > 0 {
		f.Since = units.Time(oldest)
	}
	switch {
	case left <= 0:
		f.Severity = Critical
		f.Means = "chunks that lie nowhere else can be neither read nor written: whoever asks waits; nothing is lost while these stores are whole"
	case expected:
		f.Severity, f.Means = Notice, fmt.Sprintf("good copies of chunks that lie there, until it is back: %d", left)
	case left == 1:
		f.Severity = Critical
		f.Means = "chunks that lie there may have one good copy left: losing it loses data"
	default:
		f.Means = fmt.Sprintf("chunks that lie there have %d good copies left", left)
	}
	switch {
	case len(joining) == len(missing):
		f.Next = "they catch up now: " + units.Some(joining)
	case v.Holder == "":
		f.Next = "when their stores are back, the copies catch up within a minute or two, or at once if the volume is attached: `cairn volume attach " + v.Name + "`"
	default:
		f.Next = "the copies catch up when their stores are back"
	}
	if len(unreached) > 0 {
		f.Next = fmt.Sprintf("the copies catch up within seconds once host %s reaches the data address of %s (`cairn host show`): if it stays so, look at the network between the two (`cairn net show`, firewall, cable)", v.Holder, units.Some(unreached))
	}
	switch {
	case len(joining) == len(missing) || expected:
	case r.domains < int(v.Replicas):
		f.Next += fmt.Sprintf("; there is nowhere else to make them: it wants %d copies in different places, and stores are in service in %s", v.Replicas, r)
	default:
		f.Next += "; what stays away for longer than replace_after (10 minutes) is made on other stores"
	}
	return append(out, f)
}
