// Package health derives findings from the observed state of a cluster. A finding states a problem,
// its impact and the remedy.
//
// The package also defines that state (Cluster, Host, Volume) in the form that `-o json` prints. It
// does no I/O: package admin collects the state, and the front ends print the findings.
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
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Severities of a finding.
const (
	Info     = "info"     // not a problem: the best that this cluster can achieve
	Notice   = "notice"   // requested by an administrator, or needs attention soon
	Warning  = "warning"  // a component has failed; no data is lost
	Critical = "critical" // data or service is lost, or will be after one more failure
)

// Rank orders severities: -1 info, 0 notice, 1 warning, 2 critical.
func Rank(severity string) int { return slices.Index([]string{Notice, Warning, Critical}, severity) }

// Finding is one problem of the cluster, with its evidence.
type Finding struct {
	_ struct{} `doc:"a problem of the cluster"`

	Code     string `json:"code,omitempty" doc:"stable name of the kind of problem, such as host-down; every warning and critical finding has one"`
	Severity string `json:"severity" enum:"info,notice,warning,critical" doc:"how urgent it is"`
	What     string `json:"what" doc:"the problem"`
	Since    string `json:"since,omitempty" doc:"when it began"` // when it began, or a note that this is unknown
	Means    string `json:"means,omitempty" doc:"its impact"`    // the impact, and the affected volumes
	Next     string `json:"next,omitempty" doc:"what happens automatically, or what to do; commands are in backquotes, with capitals for what you choose"`

	Object string `json:"object,omitempty" doc:"what it is about: a kind, such as tenants, or one object, such as volumes/db"`
	Cause  string `json:"cause,omitempty" doc:"the host or store whose failure it reports or results from, such as hosts/host-1"`

	// For notifications:
	Subject  string   `json:"-"` // tells findings with the same code and object apart
	Source   string   `json:"-"` // the host, store or metadata node (meta/NAME) without which it cannot be observed, if that is not the object
	Affected []string `json:"-"` // all that it stands for; a new name is news
}

// about sets the object of the findings that have none.
func about(object string, fs ...Finding) []Finding {
	for i := range fs {
		fs[i].Object = cmp.Or(fs[i].Object, object)
	}
	return fs
}

// sentence formats the finding as one line.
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

// NoMetadata is the finding for a failed query of the metadata service.
func NoMetadata(err error) Finding {
	if errors.Is(err, status.Permission) {
		return Finding{Code: "not-permitted", Severity: Critical, What: "you are not permitted to read the cluster's state", Next: err.Error()}
	}
	if errors.Is(err, status.Unsupported) { // it answers, so no advice about recovery applies
		return Finding{Code: "meta-unreachable", Severity: Critical, What: "this program cannot use the metadata service", Object: "meta", Next: err.Error()}
	}
	return Finding{Code: "meta-unreachable", Severity: Critical, What: "the metadata service is unreachable: " + strings.TrimPrefix(err.Error(), "the metadata service is unavailable: "), Object: "meta",
		Means: "guests can still read, and write to allocated space, while all their replicas respond; attaching, " +
			"allocating, excluding a replica and all other changes are blocked",
		Next: "it recovers automatically when a majority of its nodes is up; if they are running, their logs show what they lack; if their disks are lost, save a surviving node with `cairn meta backup FILE --without-quorum`, " +
			"stop all daemons, move that node's directory away, run `cairn meta restore FILE --config CONFIG --only-member`, start it and the hosts, run `cairn volume trust --all`, and add metadata nodes again"}
}

// Thresholds for the free space on a metadata node's disk, in bytes.
const (
	metaDiskWarning  = 1 << 30
	metaDiskCritical = 256 << 20
)

// Findings returns all problems in the observed state of a cluster. It does no I/O.
func Findings(w *Cluster, now time.Time) (out []Finding) {
	w.domainCounts = map[string]domainCount{}
	defer func() { w.domainCounts = nil }()
	out = about("meta", slices.Concat(divergenceHealth(w), metaHealth(w), metaNodeHealth(w), metaBackupHealth(w, now), privilegeHealth(w), clockHealth(w), versionHealth(w), upgradeHealth(w))...)
	out = append(out, about("hosts", slices.Concat(keyHealth(w), retryHealth(w), workaroundHealth(w), labelHealth(w))...)...)
	out = append(out, about("audit", auditHealth(w)...)...)
	if len(w.Hosts) == 0 {
		out = append(out, Finding{Code: "no-hosts", Severity: Warning, What: "no host has joined the cluster yet", Object: "hosts", Means: "no volume can be created", Next: "start the service cairn-host on each host; if one is already running, its log shows what it is waiting for"})
	}
	out = append(out, about("users", accessHealth(w)...)...)
	out = append(out, about("users", credentialHealth(w.Keys, now)...)...)
	out = append(out, about("meta", certificateHealth(w, now)...)...)
	out = append(out, about("notifications", notificationHealth(w)...)...)
	for _, h := range w.Hosts {
		out = append(out, about("hosts/"+h.Name, hostHealth(w, h, now)...)...)
	}
	out = append(out, about("stores", slices.Concat(diskHealth(w), storeFileHealth(w))...)...)
	out = append(out, about("hosts", slices.Concat(witnessHealth(w), kvmHealth(w), failoverHealth(w), failoverRoomHealth(w))...)...)
	if len(w.Unguarded) > 0 && len(w.Hosts) > 1 {
		out = append(out, Finding{Severity: Info, What: "VMs run on hosts without a fencing agent (guard): " + units.Some(w.Unguarded), Object: "hosts",
			Means: "if such a host hangs, its VMs restart elsewhere after 30 s while the old guests may still run; " +
				"their disks are fenced, but their network traffic is not",
			Next: "set `guard` in host.toml; `cairn up --processes` starts fencing agents automatically"})
	}
	out = append(out, about("stores", spaceHealth(w)...)...)
	out = append(out, about("volumes", slices.Concat(replicaCountHealth(w), limitHealth(w), shrinkHealth(w), comparisonHealth(w, now), volumeFindings(w, now))...)...)
	out = append(out, about("tasks", taskHealth(w, now)...)...)
	out = append(out, about("policies", w.Protection.Findings()...)...)
	for _, d := range w.DownVMs {
		out = append(out, about("vms/"+d.Name, d.finding())...)
	}
	out = append(out, about("vms", w.Uncounted...)...)
	for _, t := range w.Tenants {
		for _, q := range []struct {
			what, flag  string
			used, quota uint64
		}{{"sizes", "--logical", t.Logical, t.LogicalQuota}, {"space", "--physical", t.Physical, t.PhysicalQuota}} {
			if q.quota > 0 && q.used*100 >= q.quota*state.PoolCritical {
				out = append(out, Finding{Severity: Notice, What: fmt.Sprintf("tenant %s has used %s of its quota of %s", t.Name, OfQuota(q.used, q.quota), q.what),
					Means: "at the quota, it cannot create or grow volumes, or write to unallocated space", Next: "remove volumes, or raise the quota with `cairn tenant set " + t.Name + " " + q.flag + " SIZE`", Object: "tenants"})
			}
		}
	}
	return out
}

// metaHealth reports problems of the metadata quorum: unreachable nodes, full disks and
// mixed versions.
func metaHealth(w *Cluster) (out []Finding) {
	ms, announced := w.Meta, true // announced: every unreachable node is in maintenance
	voters, up, newest, uses := 0, 0, uint32(0), uint32(0)
	var silent, older, since []string
	for _, m := range ms {
		newest, uses = max(newest, m.Knows), max(uses, m.Uses)
	}
	for _, m := range ms {
		name := cmp.Or(m.Name, m.Addr)
		if m.Role == "learner" {
			out = append(out, Finding{Severity: Notice, What: fmt.Sprintf("metadata node %s is a learner and does not vote yet", name), Next: "it votes once it has caught up; if its addition was interrupted, run `cairn meta add --api " + ids.ShellWord(m.Addr) + "`"})
			continue
		}
		voters++
		if m.State == "unreachable" {
			silent, announced = append(silent, name), announced && w.inMaintenance(m)
			m.Heard = cmp.Or(m.Heard, "before the leader was elected")
			if !slices.Contains(since, m.Heard) {
				since = append(since, m.Heard)
			}
			continue
		}
		up++
		if m.Knows < newest {
			older = append(older, fmt.Sprintf("%s (%d)", name, m.Knows))
		}
		if m.FreeBytes > 0 && m.FreeBytes < metaDiskWarning {
			sev := Warning
			if m.FreeBytes < metaDiskCritical {
				sev = Critical
			}
			out = append(out, Finding{Code: "meta-disk-filling", Source: "meta/" + m.Name, Severity: sev, What: fmt.Sprintf("metadata node %s has %s left on its disk", name, ids.FormatSize(m.FreeBytes)),
				Means: "it leads only if no majority has more room; below 64 MiB it then refuses to create objects, and below 16 MiB all changes", Next: "free space on that disk; the node resumes automatically"})
		}
	}
	if len(older) > 0 {
		out = append(out, Finding{Severity: Notice, What: fmt.Sprintf("metadata nodes run different versions: the newest supports state version %d, and %s support older ones", newest, strings.Join(older, ", ")),
			Means: fmt.Sprintf("the cluster uses version %d; newer features are refused, and the upgraded nodes can still be downgraded", uses), Next: "upgrade the remaining nodes with `cairn upgrade`, then run `cairn upgrade finish`"})
	}
	if len(silent) > 0 {
		left := up - voters/2 - 1
		sev, means := Warning, "the quorum survives "+units.Count(left, "more failure")
		if left <= 0 {
			sev, means = Critical, "one more failure loses the quorum"
		}
		if left < 0 {
			means = "the quorum is lost and no change is possible; guests keep running while all their replicas respond"
		}
		f := Finding{Code: "meta-node-down", Affected: silent, Severity: sev, What: fmt.Sprintf("metadata node %s is unreachable: %d of %d are up", strings.Join(silent, ", "), up, voters), Since: strings.Join(since, ", "), Means: means,
			Next: "restart it; if its machine is lost, get a token with `cairn meta token`, and run `cairn meta join TOKEN --replace " + silent[0] + "` on a new machine"}
		if announced && left >= 0 {
			f.Severity, f.What, f.Next = Notice, f.What+"; its machine is in maintenance", "it rejoins when its machine is back; take no other machine down until then"
		}
		out = append(out, f)
	}
	return out
}

// hostHealth reports the problems of one host and its stores.
func hostHealth(w *Cluster, h Host, now time.Time) (out []Finding) {
	if h.Drained {
		out = append(out, drainHealth(w, h))
	}
	if h.Away != "" && h.Up {
		out = append(out, maintenanceHealth(h))
	}
	if !h.Up {
		since := "before the metadata leader was elected; no heartbeat since then"
		switch {
		case h.LastSeenMs >= 0:
			since = units.Time(now.Add(-time.Duration(h.LastSeenMs) * time.Millisecond).UnixNano())
		case h.downUnixNs > 0:
			since = units.Time(h.downUnixNs) + " at the latest"
		}
		var copies, held []string
		for _, v := range w.Volumes {
			for _, m := range v.Members {
				if n := len(copies); m.Host == h.Name && (n == 0 || copies[n-1] != v.Name) { // list each volume once
					copies = append(copies, v.Name)
				}
			}
			if v.Holder == h.Name {
				held = append(held, v.Name)
			}
		}
		means, next := "it holds no replicas", "it rejoins automatically when it is back"
		if len(copies) > 0 {
			means = "volumes with a replica offline: " + units.Some(copies)
			next = "the replicas resync when it is back" + w.outlooks(func(m Member) bool { return m.Host == h.Name }, (*Volume).outlook)
		}
		if len(held) > 0 {
			means += fmt.Sprintf("; attached there and not served: %s", units.Some(held))
			next += w.servingAdvice(h.Name, held)
		}
		if h.Away == "" && h.Drained && len(copies)+len(held) == 0 {
			next += fmt.Sprintf("; if it will not return, run `cairn host rm %s`", h.Name)
		} else if h.Away == "" {
			next += fmt.Sprintf("; if it will not return, run `cairn host lost %s`, and `cairn host rm %[1]s` once it holds no replicas", h.Name)
		}
		f := Finding{Code: "host-down", Severity: Warning, What: "host " + h.Name + " is down", Since: since, Means: means + h.devices(), Next: next, Cause: "hosts/" + h.Name}
		if why, wayOut := w.authProblem("host", h.Name, h.Control); why != "" {
			f.Code, f.What, f.Next = "host-key-refused", f.What+": "+why, wayOut
		}
		out = append(out, h.announced(f))
		return out
	}
	if h.Silent {
		out = append(out, h.announced(Finding{Code: "host-silent", Severity: Warning, What: fmt.Sprintf("host %s sends heartbeats but does not respond to this machine at %s within %v", h.Name, h.Control, HostWait),
			Means: "the state of its volumes is unknown here, and commands that need the host fail", Next: "check its log for a hung process, check `cairn events` for a limit of open files, and check that this machine can reach that address"}))
	}
	out = append(out, h.isolationFindings()...)
	if h.VMsTrouble != "" {
		out = append(out, Finding{Code: "guard-unreachable", Severity: Warning, What: fmt.Sprintf("VMs of host %s %s", h.Name, h.VMsTrouble), Next: "check the fencing agent there with `systemctl status cairn-guard`; the host keeps retrying"})
	}
	for _, s := range h.Stores {
		switch {
		case s.Retired:
			out = append(out, about("stores/"+s.ID, retiredHealth(w, h, s)...)...)
		case !s.works(): // spaceHealth reports full stores
			out = append(out, about("stores/"+s.ID, storeHealth(w, h, s))...)
		default:
			out = append(out, about("stores/"+s.ID, append(slowHealth(w, s), driveHealth(s)...)...)...)
		}
	}
	return out
}

func storeHealth(w *Cluster, h Host, s Store) Finding {
	f := Finding{Code: "store-failed", Severity: Warning, What: fmt.Sprintf("store %s on host %s: %s", s.ID[:8], h.Name, s.State), Means: "it holds no replicas", Cause: "stores/" + s.ID,
		Next: replaceAdvice(s.ID) + fmt.Sprintf(", or run `cairn store drain %s` to do without it", s.ID[:8])}
	if s.State == "down" {
		f.Code, f.What = "store-not-open", fmt.Sprintf("store %s: host %s is up but has not opened it", s.ID[:8], h.Name)
		f.Next = "connect or mount its disk, and the host opens it; if the disk is lost, " + f.Next
		for _, p := range h.DiskProblems {
			if p.diskWorks && (p.Store == s.ID || p.Store == "" && p.Path == s.Path) {
				f.What, f.Next = f.What+": "+p.Why, p.Remedy
			}
		}
	}
	if s.condition == pb.StoreUsage_HUNG {
		f.Code, f.Next = "store-hung", checkDiskAdvice+"; the store returns to service when its disk responds. Otherwise "+f.Next
	}
	if f.Code == "store-failed" {
		f.Next = checkDiskAdvice + "; if the disk works again, restart the host's process (not the machine) to reopen the store. Otherwise " + f.Next
	}
	f.What += s.on()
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
		f.Means = fmt.Sprintf("its replicas are offline, and any others serve: %s", units.Some(copies))
		f.Next += w.outlooks(func(m Member) bool { return m.Store == s.ID }, (*Volume).diskOutlook)
	}
	return f
}

// retiredHealth reports the progress of a store's retirement. An emptied store whose disk has been
// removed is not reported.
func retiredHealth(w *Cluster, h Host, s Store) []Finding {
	here := func(m Member) bool { return m.Store == s.ID }
	copies := append(w.CopiesOn(s.ID), w.deletedOn(here)...)
	f := Finding{Severity: Notice, What: fmt.Sprintf("store %s on host %s is retired: it receives no new data", s.ID[:8], h.Name), Means: "it holds no data", Next: "remove it with `cairn store rm " + s.ID[:8] + "` before you pull its disk"}
	switch {
	case len(copies) > 0:
		f.Means, f.Next = "it still holds replicas of "+units.Some(copies), "they move to other stores automatically if those have free space"+w.outlooks(here, (*Volume).drainObstacle)
	case s.State == "down":
		return nil
	}
	if short, in := w.Short(); len(short) > 0 {
		f.Code, f.Severity = "store-drain-blocked", Warning
		f.What = fmt.Sprintf("store %s on host %s is retired: it receives new data only if no other store can", s.ID[:8], h.Name)
		f.Means += fmt.Sprintf("; new chunks of %s are still placed there, so that writes succeed", units.Some(short))
		f.Next = fmt.Sprintf("it cannot be emptied: these volumes need more failure domains than the %s in service; add a store, "+
			"bring back a host that is down or in maintenance, or lower the replica count (`cairn volume set %s --replicas COUNT`)", in, short[0])
	}
	if f.What += s.on(); s.Successor != "" {
		f.Means += "; store " + s.Successor[:8] + " replaces it"
	}
	f.Next += fmt.Sprintf("; `cairn store resume %s` returns it to service", s.ID[:8])
	return []Finding{f}
}

// damageHealth reports the unreadable blocks of a volume's replicas.
func damageHealth(w *Cluster, v Volume, away map[string]offlineStore) (out []Finding) {
	good := 0 // replicas that can serve as a source for repair
	for _, m := range v.Members {
		if a, gone := away[m.Store]; m.InSync && (!gone || a.serves()) {
			good++
		}
	}
	for _, m := range v.Members {
		if m.BadBlocks == 0 {
			continue
		}
		f := Finding{Code: "blocks-damaged", Severity: Warning, Cause: "stores/" + m.Store, What: fmt.Sprintf("volume %s: its replica on host %s (store %s) has %s", v.Name, m.Host, m.Store[:8], units.Count(int(m.BadBlocks), "damaged block")),
			Means: "they are read from the other replicas; a block that is damaged on all replicas returns an I/O error",
			Next: "the gateway repairs them from a good replica within a minute; a block without one stays damaged " +
				"until it is overwritten. If this recurs, retire the disk: `cairn store drain " + m.Store[:8] + "`"}
		if f.What += w.storeDisk(m.Store).on(); v.Holder == "" {
			f.Next = "a host repairs them in the background, and tries again at growing intervals; to try at once, run `cairn volume attach " + v.Name + "`"
		}
		if v.Replicas == 1 || good < 2 {
			f.Code, f.Severity, f.Means = "blocks-lost", Critical, "no other replica is available: reading these blocks returns an I/O error; the rest of the volume is intact"
			f.Next = "overwriting the blocks repairs them: restore the volume, or the guest's affected files, from a backup; `cairn store show " + m.Store[:8] + "` lists them"
		}
		if slices.ContainsFunc(w.Hosts, func(h Host) bool {
			return slices.ContainsFunc(h.Stores, func(s Store) bool { return s.ID == m.Store && (s.Retired || h.Drained) })
		}) {
			f.Next += "; if the disk keeps failing these reads and no replica can provide the blocks, the drain waits: `cairn store drain " +
				m.Store[:8] + " --accept-loss` gives them up"
		}
		for _, o := range v.Members {
			if a, gone := away[o.Store]; gone && !a.serves() && o.Store != m.Store {
				f.Next += fmt.Sprintf("; store %[1]s on %[2]s is offline and may have the last copy of a block: it keeps such a chunk "+
					"until it is back, or `cairn store drain %[1]s --accept-loss` gives the block up", o.Store[:8], o.Host)
			}
		}
		out = append(out, f)
	}
	return out
}

// domainCount is the number of failure domains of one kind that have a store in service.
type domainCount struct {
	label   string
	domains int
	all     int // including domains that are out of service
}

func (r domainCount) String() string {
	return units.Count(r.domains, r.label)
}

// drainHealth reports the progress of a drain, and what blocks it.
func drainHealth(w *Cluster, h Host) Finding {
	f := Finding{Severity: Notice, What: fmt.Sprintf("host %s is drained: it receives no new data", h.Name), Means: "it holds no data",
		Next: "`cairn host resume " + h.Name + "` ends the drain; `cairn host rm " + h.Name + "` removes the host"}
	var copies, held, stuck, short []string
	in := ""
	for _, v := range w.Volumes {
		r := w.domainsFor(v)
		few := r.domains < int(v.Replicas)
		if few {
			short, in = append(short, v.Name), r.String()
		}
		if slices.ContainsFunc(v.Members, func(m Member) bool { return m.Host == h.Name }) {
			if copies = append(copies, v.Name); few && v.assessed.GetRepair() >= pb.VolumeHealth_NO_DOMAIN {
				stuck = append(stuck, v.Name)
			}
		}
		if v.Holder == h.Name {
			held = append(held, v.Name)
		}
	}
	if len(short) > 0 {
		f.What = fmt.Sprintf("host %s is drained: it receives new data only if no other host can", h.Name)
		f.Code, f.Severity = "host-drain-blocked", Warning
	}
	var left []string
	here := func(m Member) bool { return m.Host == h.Name }
	if copies = append(copies, w.deletedOn(here)...); len(copies) > 0 {
		left = append(left, "replicas of "+units.Some(copies))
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
	f.Means, f.Next = "still there: "+strings.Join(left, "; "), "replicas move to other hosts automatically"+w.outlooks(here, (*Volume).drainObstacle)+"; `cairn host resume "+h.Name+"` ends the drain"
	if len(held) > 0 {
		f.Next += fmt.Sprintf("; manually attached volumes stay until you move them: `cairn volume attach %s --host HOST --hand-over`", held[0])
	}
	if len(short) > 0 {
		f.Means += fmt.Sprintf("; new chunks of %s are still placed there, so that writes succeed", units.Some(short))
	}
	if len(stuck) > 0 {
		f.Next = fmt.Sprintf("the drain cannot finish: %s need more failure domains than the %s in service; add a host, or lower "+
			"the replica count (`cairn volume set %s --replicas COUNT`); `cairn host resume %s` ends the drain", units.Some(stuck), in, stuck[0], h.Name)
	}
	return f
}

// maxClockSkew is the clock difference at which a finding is raised.
const maxClockSkew = 10 * time.Second

// clockHealth compares the daemons' clocks with this machine's. If most of them differ by about the
// same amount, it reports this machine's clock instead.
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
	if n := len(all); n > 2 && skewed(all[n/2]) {
		mine, whose = all[n/2], "the majority's"
		out = append(out, Finding{Severity: Notice, What: fmt.Sprintf("the clock of this machine is %s that of most of the cluster", describeSkew(-mine)), Means: "the times shown here are off by the same amount",
			Next: "synchronize it (chrony, ntpd)" + dependsNot})
	}
	compare := func(severity, who, source string, ms int64, means string) {
		if skewed(ms - mine) {
			out = append(out, Finding{Code: "clock-skew", Source: source, Severity: severity, What: fmt.Sprintf("the clock of %s is %s %s", who, describeSkew(ms-mine), whose), Means: means,
				Next: "synchronize the clocks there and here (chrony, ntpd)" + dependsNot})
		}
	}
	for _, m := range w.Meta {
		if m.State != "unreachable" {
			compare(Warning, "metadata node "+m.Name, "meta/"+m.Name, m.ClockMs, "the cluster uses the time of the majority of metadata nodes, so dates will be wrong if another node "+
				"fails or drifts. Deadlines use elapsed time, so nothing is deleted early")
		}
	}
	for _, h := range w.Hosts {
		if h.Answers {
			compare(Notice, "host "+h.Name, "hosts/"+h.Name, h.ClockMs, "its log has wrong timestamps")
		}
	}
	return out
}

func skewed(ms int64) bool { return (time.Duration(ms) * time.Millisecond).Abs() >= maxClockSkew }

// describeSkew formats a clock difference.
func describeSkew(ms int64) string {
	d := (time.Duration(ms) * time.Millisecond).Round(time.Second)
	if d < 0 {
		return fmt.Sprintf("%v behind", -d)
	}
	return fmt.Sprintf("%v ahead of", d)
}

// errorWindow is how long a failed I/O request stays in the findings.
const errorWindow = time.Hour

// serviceHealth reports why a volume's clients are waiting or have received errors.
func serviceHealth(v Volume, r domainCount, now time.Time) (out []Finding) {
	phase, problem := v.attachment.GetPhase(), v.attachment.GetProblem()
	if at := time.Unix(0, v.lastErrorAt); v.errorCount > 0 && now.Sub(at) < errorWindow {
		f := Finding{Code: "io-errors", Severity: Critical, What: fmt.Sprintf("volume %s: client requests failed with I/O errors (%d in total, the last at %s: %s)", v.Name, v.errorCount, units.Time(v.lastErrorAt), v.lastError),
			Means: "the guest saw the errors and may have remounted its file systems read-only", Next: "if a block has no good replica, `cairn store show STORE` lists it; overwrite it from a backup. Requests " +
				"for intact blocks succeed. This finding expires after an hour"}
		if phase == pb.AttachmentStatus_SERVING && problem != "" {
			f.Next = problem
		}
		if v.lastError == status.NoSpace.String() {
			f.Code, f.Severity = "no-space-errors", Warning
			f.Means, f.Next = "writes to its unallocated space fail", "the stores or its tenant's quota are full, or the free space is reserved for thick volumes: see "+
				"`cairn df` and `cairn tenant ls`. Writes succeed again when there is space. This finding expires after an hour"
			if r.domains < int(v.Replicas) {
				f.Next = fmt.Sprintf("it needs %d failure domains, and stores are in service in %s: add stores, or lower the replica "+
					"count (`cairn volume set %s --replicas COUNT`). Otherwise ", v.Replicas, r, v.Name) + f.Next
			}
		}
		out = append(out, f)
	}
	if v.attachment != nil && phase != pb.AttachmentStatus_SERVING {
		out = append(out, Finding{Code: "volume-not-served", Severity: Critical, What: fmt.Sprintf("volume %s is not served on host %s: %s", v.Name, v.Holder, v.attachment.State), Means: "its reads and writes wait",
			Next: "service resumes automatically when the cause is gone"})
	}
	if v.full > 0 {
		out = append(out, Finding{Code: "writes-wait-for-space", Severity: Critical, What: fmt.Sprintf("volume %s: writes are waiting for free space on %s (%s)", v.Name, strings.Join(v.fullOn, ", "), units.Count(v.full, "request")), Means: "its client is blocked; no data is lost, and reads continue",
			Next: "they resume when there is free space: add a store, or remove or trim data"})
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

// whenFull estimates when the free space runs out at the recent fill rate.
func whenFull(room uint64, perSecond int64, watched time.Duration) string {
	switch {
	case room == 0:
		return "no space is left"
	case watched < time.Minute:
		return "the fill rate is not known yet"
	case perSecond <= 0:
		return "usage is not growing"
	}
	left := time.Duration(min(room/uint64(perSecond), 1<<31)) * time.Second
	return fmt.Sprintf("at the rate of the last %v (%s/s) it will be full in %v", watched.Round(time.Minute), ids.FormatSize(uint64(perSecond)), max(time.Minute, left.Round(time.Minute)))
}

// offlineStore describes a store that is unreachable, full or slow.
type offlineStore struct {
	why    string
	unixNs int64 // since when; 0 if unknown
	full   bool  // reachable, but without space for new data
	slow   bool  // reachable, but its disk takes seconds

	expected bool // its host is in maintenance
}

// serves reports whether the store still answers requests.
func (a offlineStore) serves() bool { return a.full || a.slow }

// closedHealth reports a volume that cannot be used without an administrator's decision. If
// hopeless is true, no other finding about the volume is relevant.
func closedHealth(v Volume) (out []Finding, hopeless bool) {
	if v.Closed {
		out = append(out, Finding{Code: "volume-closed", Severity: Warning, What: fmt.Sprintf("volume %s is closed, because its metadata was restored from a backup or went back in time", v.Name), Means: "it cannot be attached",
			Next: "when all hosts are up, run `cairn volume trust " + v.Name + "`; --all also finds the volumes that only the stores have"})
	}
	more, hopeless := LeftHealth(v)
	return slices.Concat(out, lateHealth(v), more), hopeless
}

// volumeHealth reports a volume's stores that are out of sync or unreachable. A store stands for
// all of the volume's chunks that it holds.
func volumeHealth(v Volume, away map[string]offlineStore, r domainCount) []Finding {
	out, hopeless := closedHealth(v)
	if hopeless {
		return out
	}
	var missing, joining, unreached []string
	oldest, expected := int64(0), true
	for _, m := range v.Members {
		a, gone := away[m.Store]
		if gone = gone && !a.serves(); m.InSync && !gone || v.keptLate(m) {
			continue
		}
		name := fmt.Sprintf("%s on %s", m.Store[:min(8, len(m.Store))], m.Host)
		if m.Older {
			name += ", which may have been restored from an older image"
		}
		switch {
		case gone:
			name += ": " + a.why
		case m.State == "joining":
			joining = append(joining, fmt.Sprintf("%s has received %s%s", name, ids.FormatSize(m.JoinedBytes), m.left()))
			name += ": resyncing"
		case a.full:
			name += ": full, while the other replicas have space"
		case a.slow:
			name += ": " + a.why
		case v.assessed.GetNeedsRecovery(): // it has no source to resync from
		case v.Holder != "" && v.attachment != nil: // a maintenance session does not report its members
			name += ": healthy, but unreachable from " + v.Holder
			unreached = append(unreached, m.Host)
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
	left := int(v.Replicas) - len(missing) // the worst case: one chunk is on all missing stores
	if h := v.assessed; h != nil {
		left, expected = int(min(h.ReplicasLeft, v.Replicas-1)), expected || h.Expected
	}
	f := Finding{Code: "replicas-missing", Severity: Warning, What: fmt.Sprintf("volume %s: %d of its %d stores are out of sync or offline (%s)", v.Name, len(missing), len(v.Members), units.Some(missing)), Since: "an unknown time"}
	if oldest > 0 {
		f.Since = units.Time(oldest)
	}
	switch {
	case left <= 0:
		f.Code, f.Severity = "no-replica-online", Critical
		f.Means = "reads and writes wait for chunks that have no other replica; no data is lost as long as these stores are intact"
	case expected:
		f.Severity, f.Means = Notice, fmt.Sprintf("in-sync replicas of the affected chunks until it is back: %d", left)
	case left == 1:
		f.Code, f.Severity = "last-replica", Critical
		f.Means = "the affected chunks may have only one in-sync replica: one more failure loses data"
	default:
		f.Means = fmt.Sprintf("the affected chunks have %d in-sync replicas left", left)
	}
	f.Next = resyncAdvice(v, r, len(missing), joining, unreached, expected)
	return append(out, f)
}

// resyncAdvice explains how the missing replicas of a volume come back. joining and unreached
// describe those that are resyncing and those that the gateway cannot reach; expected means that
// all are offline for maintenance.
func resyncAdvice(v Volume, r domainCount, missing int, joining, unreached []string, expected bool) (next string) {
	switch {
	case len(joining) == missing:
		next = "resync in progress: " + units.Some(joining)
	case v.Holder == "":
		next = "when their stores are back, the replicas resync within two minutes, or immediately if the volume is " +
			"attached: `cairn volume attach " + v.Name + "`"
	default:
		next = "the replicas resync when their stores are back"
	}
	if len(unreached) > 0 {
		next = fmt.Sprintf("the replicas resync within seconds once host %s can reach the data address of %s (`cairn host "+
			"show %s`); if this persists, check the network between them (`cairn net show`, firewall, cabling)", v.Holder, units.Some(unreached), unreached[0])
	}
	switch {
	case len(joining) == missing || expected:
	case v.assessed.GetRepair() == pb.VolumeHealth_NO_DOMAIN:
		next += fmt.Sprintf("; they cannot be rebuilt elsewhere: the volume needs %d failure domains, and stores are in service in %s", v.Replicas, r)
	case v.outlook() != "":
		next += "; " + v.outlook()
	}
	return next
}
