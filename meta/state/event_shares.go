// This file divides the event log among callers, and reads a tenant's part of it.

package state

import (
	"cmp"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/pb"
)

// The authors of the events that the cluster logs by itself.
const (
	LeaderName = "the metadata leader"
	QueueName  = "the queue" // the leader, when it places VMs and chunks
)

// Refusals are a history of their own, so that a caller's mistakes do not displace what it has done.
var (
	doneEvents = sharedHistory{
		tenants: sharedList{name: "D", each: 2_000, total: 100_000},
		others:  sharedList{name: "d", each: KeptEvents, total: 50_000},
	}
	refusedEvents = sharedHistory{
		tenants: sharedList{name: "R", each: 200, total: 10_000},
		others:  sharedList{name: "r", each: KeptRefusals, total: 5_000},
	}
)

func eventList(share string, refused bool) sharedList {
	if refused {
		return refusedEvents.listOf(share)
	}
	return doneEvents.listOf(share)
}

// shareEvent adds the event that was just logged to a share, and deletes the one that it displaces.
func (a *apply) shareEvent(e *pb.Event, share string, refused bool) {
	if !eventsAreShared(a.kv) {
		a.shareEarlierEvents(e.Seq)
	}
	if old := eventList(share, refused).add(a.kv, share, e.Seq); old != 0 {
		a.kv.Delete(key(tEvent, old))
	}
}

// eventsAreShared reports whether an event has been logged in state version 7.
func eventsAreShared(kv KV) bool { return kv.Get(sharedEventsKey) != nil }

var sharedEventsKey = key(tMeta, "shared-events")

// shareEarlierEvents gives the events of earlier state versions to shares. It runs once. Only a
// tenant's users can be recognized in them. All other events form one share, together with those for
// which a tenant's share has no room, so that none is lost.
func (a *apply) shareEarlierEvents(before uint64) {
	a.kv.Set(sharedEventsKey, []byte{1})
	refused := map[uint64]bool{}
	for b := range slices.Chunk(a.kv.Get(refusalKey), 8) {
		refused[u64(b)] = true
	}
	a.kv.Delete(refusalKey)
	a.kv.Delete(doneKey)
	events := Events(a.kv, 0, 0)
	removed := removedTenants(events)
	type queue struct {
		share   string
		refused bool
	}
	taken, shares := map[queue]uint64{}, make([]string, len(events))
	for i, e := range slices.Backward(events) {
		shares[i] = "earlier"
		if tenant, _, is := strings.Cut(e.Who, "/"); is && e.Seq > removed[tenant] && a.kv.Get(key(tTenant, tenant)) != nil {
			q := queue{tenantShare(a.kv, tenant), refused[e.Seq]}
			if taken[q]++; taken[q] <= eventList(q.share, q.refused).each {
				shares[i] = q.share
			}
		}
	}
	for i, e := range events {
		if e.Seq < before {
			a.shareEvent(e, shares[i], refused[e.Seq])
		}
	}
}

// shareOf returns the share of an event of the current command. What hosts and the leader do with a
// tenant's volume or VM counts for the tenant, who can make them do it any number of times.
func (a *apply) shareOf(e *pb.Event) string {
	owner := a.cmd.GetOwner()
	switch {
	case a.task != nil:
		return taskShare(a.kv, a.task)
	case owner == "" && a.who == LeaderName && e.Noticed.GetAuditEnds() != nil:
		return "audit"
	case a.byMachine():
		if tenant := cmp.Or(a.onBehalfOf, subjectTenant(a.kv, a.cmd)); tenant != "" {
			return tenantShare(a.kv, tenant)
		}
	}
	return callerShare(a.kv, owner, a.who)
}

// byMachine reports whether the current command comes from a host or the leader.
func (a *apply) byMachine() bool {
	if owner := a.cmd.GetOwner(); owner != "" {
		return !IsPerson(owner)
	}
	return a.who == LeaderName || a.who == QueueName
}

// subjectTenant returns the tenant of the volume or VM that a command names, or "".
func subjectTenant(kv KV, cmd *pb.Command) string {
	if cmd.GetOp() == nil {
		return ""
	}
	m := cmd.ProtoReflect()
	switch op := m.Get(m.WhichOneof(m.Descriptor().Oneofs().ByName("op"))).Message().Interface().(type) {
	case interface{ GetVolume() string }:
		return VolumeByName(kv, op.GetVolume()).GetTenant()
	case interface{ GetVolumeId() uint64 }:
		return VolumeByID(kv, op.GetVolumeId()).GetTenant()
	case interface{ GetVm() string }:
		return VMByName(kv, op.GetVm()).GetNeeds().GetTenant()
	case *pb.PutVM:
		return op.GetVm().GetNeeds().GetTenant()
	case *pb.Note:
		if rest, is := strings.CutPrefix(op.What, "VM "); is && cmd.ForUser != "" {
			name, _, _ := strings.Cut(rest, ": ")
			return VMByName(kv, name).GetNeeds().GetTenant()
		}
		if rest, is := strings.CutPrefix(op.What, volumeNotePrefix); is {
			name, _, _ := strings.Cut(rest, ": ")
			name, _, _ = strings.Cut(name, "@")
			return VolumeByName(kv, name).GetTenant()
		}
	}
	return ""
}

const volumeNotePrefix = "volume "

// VolumeNote returns a host's note about a volume or snapshot. It counts for the volume's tenant.
func VolumeNote(volume, text string) *pb.Note {
	return &pb.Note{What: volumeNotePrefix + volume + ": " + text}
}

// eventFor is event for something that a tenant, unless it is "", can make the leader do.
func (a *apply) eventFor(tenant, format string, args ...any) {
	of := *a
	of.onBehalfOf = tenant
	of.event(format, args...)
}

// taskEvent logs an event about a task, in the task's share unless a user has caused it.
func (a *apply) taskEvent(t *pb.Task, e *pb.Event) {
	of := *a
	if a.byMachine() {
		of.task = t
	}
	of.log(e)
}

// LastEvents returns up to limit events with a sequence number above after. If last is not 0, it skips
// all but the newest so many.
func LastEvents(kv KV, after uint64, limit, last int) []*pb.Event {
	newest := NewestEvent(kv)
	if last == 0 || after >= newest {
		return Events(kv, after, limit)
	}
	var seqs []uint64
	for window := uint64(last); len(seqs) < last; window *= 4 { // the numbers have gaps
		from := newest - min(window, newest-after)
		seqs = nil
		kv.Scan(key(tEvent), key(tEvent, from+1), func(k, _ []byte) bool {
			seqs = append(seqs, u64(k[1:]))
			return true
		})
		if from == after {
			break
		}
	}
	if len(seqs) > last {
		after = seqs[len(seqs)-last-1]
	} else if len(seqs) > 0 {
		after = seqs[0] - 1
	}
	return Events(kv, after, limit)
}

// theirEvents is the most events in one reply.
const theirEvents = 1000

// events returns the events caused by the tenant's users. Other events would reveal other tenants'
// objects.
func (s scope) events(q *pb.Events) (out []*pb.Event) {
	limit := int(q.GetLimit())
	if limit <= 0 || limit > theirEvents {
		limit = theirEvents
	}
	for _, seq := range slices.Backward(s.eventNumbers()) {
		if seq <= q.GetAfter() || q.GetLast() > 0 && len(out) == int(q.GetLast()) {
			break
		}
		if e := one[pb.Event](s.kv, key(tEvent, seq)); strings.HasPrefix(cmp.Or(e.GetForUser(), e.GetWho()), s.tenant+"/") {
			e.Who, e.ForUser, e.TaskHost = cmp.Or(e.ForUser, e.Who), "", "" // tenants do not see the names of hosts
			if e.Outcome != "" {                                            // the caller was already told the reason
				e.Outcome = "refused"
			}
			out = append(out, e)
		}
	}
	slices.Reverse(out)
	return out[:min(len(out), limit)]
}

// eventNumbers returns the numbers of the events that may be the tenant's, in order.
func (s scope) eventNumbers() (seqs []uint64) {
	if eventsAreShared(s.kv) {
		share := tenantShare(s.kv, s.tenant)
		return slices.Sorted(slices.Values(append(doneEvents.tenants.entries(s.kv, share), refusedEvents.tenants.entries(s.kv, share)...)))
	}
	all := Events(s.kv, 0, 0)
	removed := removedTenants(all)[s.tenant]
	for _, e := range all {
		if e.Seq > removed {
			seqs = append(seqs, e.Seq)
		}
	}
	return seqs
}

// removedTenants returns the number of the event at which a tenant of each name was last removed. It is
// for events before state version 7, of which nothing else tells tenants of the same name apart. Every
// version has logged a removal in these words, so all nodes get the same result.
func removedTenants(events []*pb.Event) map[string]uint64 {
	removed := map[string]uint64{}
	for _, e := range events {
		if w := strings.Fields(e.What); len(w) == 3 && w[0] == "tenant" && w[2] == "removed" {
			removed[w[1]] = e.Seq
		}
	}
	return removed
}
