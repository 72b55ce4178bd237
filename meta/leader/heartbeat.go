// This file handles hosts' heartbeats: it renews leases, records liveness and usage, and returns
// work for the host.

package leader

import (
	"maps"
	"slices"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// upFor is how long a host counts as up after a heartbeat, which it sends every 2 s. A new leader
// assumes that every host is up for the same period.
const upFor = 3 * time.Second

// beat is a host's last heartbeat.
type beat struct {
	at      time.Duration
	usage   map[string]*pb.StoreUsage // by 16-byte store id
	audit   string                    // RenewRequest.audit_end
	running []*pb.RunningVM
	attachments
	leaving
	contents contents

	replaceAfter time.Duration // the host's setting; 0: the default
}

// attachments is a heartbeat's report on the volumes attached on its host, and on its machines.
type attachments struct {
	session   string                       // of the host's gateway
	held      map[uint64]bool              // volumes whose leases were renewed
	troubles  map[uint64]*pb.VolumeTrouble // by volume
	inherited inherited                    // see judgeMachines
	holdsBack bool                         // the reply had the shares of thick volumes
}

// Renew handles a host's heartbeat: it renews leases and returns the host's work. now must not be
// before the host sent the request, and the caller must have verified after now that this term had
// not ended, so that a later leader waits a full lease from that time. Races with an attach in this
// term are resolved by leases.grant.
func (t *Term) Renew(req *pb.RenewRequest, now time.Duration) (*pb.RenewReply, error) {
	rep := &pb.RenewReply{LeaseMs: uint32(t.cfg.Lease.Milliseconds())}
	known, held, troubles := false, map[uint64]bool{}, map[uint64]*pb.VolumeTrouble{}
	var doubts inherited
	if last, _ := t.host(req.Host, now); last != nil {
		doubts = last.inherited
	}
	err := t.cfg.State.Read(func(kv state.KV) {
		if known = state.HostByName(kv, req.Host) != nil; !known {
			return
		}
		t.renewLeases(kv, req, rep, now)
		thinLayers(rep.Volumes, now)
		for _, v := range rep.Volumes {
			held[v.Id] = true
		}
		for _, trouble := range req.Troubles { // a report about an earlier attachment must not count for the next one
			if v := state.VolumeByID(kv, trouble.VolumeId); v.GetHolderHost() == req.Host && !outdated(trouble, v) {
				troubles[trouble.VolumeId] = trouble
			}
		}
		t.maintenance.noteDamage(req.Host, req.Usage)
		rep.Maintain, rep.Part, rep.Rekey = t.maintenance.find(kv, req.Host, int(req.RepairsActive), now, t.repairFacts(kv, now))
		t.pace(kv, req, rep, held, now)
		rep.Unclaimed = t.unclaimed.find(kv, req, held, t.cfg.Today(now))
		rep.Wishes = t.relocations.hints(kv, held, rep.Maintain)
		rep.StateVersion, rep.MarkClients = state.FormatOf(kv), state.ClientsInDoubt(kv, req.Host)
		rep.Vms, rep.PendingVms, rep.BatchCpuMillis = vmsToDo(kv, req.Host)
		rep.Tasks, rep.VmDisposals = state.TasksOn(kv, req.Host), state.VMDisposals(kv)
		rep.QuantumMs = state.PlacementOf(kv).QuantumMs
		rep.Compression, rep.ThickShares = state.Compresses(kv), t.sharesOf(kv, req.Host, now)
		rep.NotHere, doubts = judgeMachines(kv, req, doubts)
	})
	if err != nil {
		return nil, err
	}
	if !known {
		return nil, status.Errorf(status.NotFound, "host %q is not registered: register it before it renews leases", req.Host)
	}
	t.recordHeartbeat(req, attachments{req.Session, held, troubles, doubts, len(rep.ThickShares) > 0}, now)
	t.tasks.heard(req.Tasks, rep.Tasks, now)
	t.recordHeat(req.Heat, held, now)
	return rep, nil
}

func (t *Term) renewLeases(kv state.KV, req *pb.RenewRequest, rep *pb.RenewReply, now time.Duration) {
	for _, l := range req.Release {
		if v := state.AsWritten(state.VolumeByID(kv, l.VolumeId)); v != nil && v.Epoch == l.Epoch && v.HolderHost == req.Host {
			t.leases.release(l.VolumeId, l.Epoch, req.Host)
		}
	}
	mark := state.MemberMarker(kv)
	for _, l := range req.Leases {
		if v := holds(kv, req, l); v != nil && t.leases.grant(l.VolumeId, l.Epoch, req.Host, now) {
			mark(v)
			v.EmptyRuns = nil // the writer knows them
			rep.Volumes = append(rep.Volumes, v)
		} else {
			rep.Refused = append(rep.Refused, l)
		}
	}
}

// holds returns the volume if the caller is its holder at that epoch.
func holds(kv state.KV, req *pb.RenewRequest, l *pb.Lease) *pb.Volume {
	v := state.AsWritten(state.VolumeByID(kv, l.VolumeId))
	if v == nil || v.Epoch != l.Epoch || v.HolderHost != req.Host || v.HolderSession != req.Session {
		return nil
	}
	return v
}

// recordHeartbeat records a heartbeat of a registered host.
func (t *Term) recordHeartbeat(req *pb.RenewRequest, attached attachments, now time.Duration) {
	b := &beat{at: now, usage: map[string]*pb.StoreUsage{}, audit: req.AuditEnd, running: req.Running, attachments: attached}
	b.contents = contentsOf(req.Contents)
	b.leaving = leaving{req.ShuttingDown, req.Evacuate}
	b.replaceAfter = time.Duration(req.ReplaceAfterMs) * time.Millisecond
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, u := range req.Usage {
		id := string(u.Store)
		if b.usage[id] = u; u.Condition == pb.StoreUsage_HUNG && u.CapacityBytes == 0 { // not open, so its usage is unknown
			continue
		}
		if t.growth[id] == nil {
			t.growth[id] = &growth{began: now, at: now, used: u.UsedBytes}
		}
		t.growth[id].note(u.UsedBytes, now)
	}
	if last := t.hosts[req.Host]; b.evacuate && (last == nil || !last.evacuate) {
		t.attempts.forget(req.Host)
	}
	t.hosts[req.Host] = b
}

// AuditEnds returns the hash of the last line of each host's audit log, ordered by host name.
func (t *Term) AuditEnds() (out []*pb.AuditEnd) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(t.hosts)) {
		if end := t.hosts[name].audit; end != "" {
			out = append(out, &pb.AuditEnd{Node: name, Sha256: end})
		}
	}
	return out
}

// host returns the last heartbeat, if any, and whether the host is up.
func (t *Term) host(name string, now time.Duration) (*beat, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	b := t.hosts[name]
	if b == nil {
		return nil, now < t.cfg.Since+upFor
	}
	return b, now < b.at+upFor
}

// silentFor returns how long a host has been silent. For a host that a new leader has not heard
// from, it adds the time since the election to the previous leader's figure.
func (t *Term) silentFor(host string, now time.Duration) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if b := t.hosts[host]; b != nil {
		return now - b.at
	}
	return now - t.cfg.Since + t.cfg.Silent[host]
}

// vmsToDo returns a host's work: the VMs to start or stop and, if some wait for their time slice,
// its batch VMs and the CPU that they share.
func vmsToDo(kv state.KV, host string) (out, pending []*pb.VM, batchCPU uint64) {
	sliced := false
	for _, vm := range state.VMsUnderway(kv) {
		// Both hosts are told about a switched VM.
		if vm.GetQueue().GetStep() != "" && (vm.Host == host || vm.Queue.Step == state.StepSwitched && vm.Queue.NextHost == host) {
			out = append(out, vm)
		}
		if vm.GetQueue().GetStep() == "" && vm.Host == host && (vm.StartPending || vm.StopPending != nil) {
			pending = append(pending, vm)
		}
		sliced = sliced || vm.Host == host && vm.GetQueue().GetSliced()
	}
	if !sliced {
		return out, pending, 0
	}
	used := uint64(0)
	for _, vm := range state.VMsOn(kv, host) {
		if vm.GetNeeds().GetBatch() && vm.GetQueue().GetStep() == "" && vm.Desired == "running" {
			out = append(out, vm)
		} else {
			used += state.Takes(vm)[0]
		}
	}
	limit := state.Limit(state.HostByName(kv, host))[0]
	return out, pending, limit - min(limit, used)
}
