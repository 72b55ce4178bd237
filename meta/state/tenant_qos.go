// This file applies a tenant's QoS limits to each of its volumes. They are not stored in the volumes,
// but merged into every reply from which a gateway takes its limits. They therefore hold however a
// volume came to the tenant, and on hosts of earlier releases too.

package state

import (
	"cmp"
	"math"

	"github.com/cairnstore/cairn/proto/pb"
)

// qosChanges names the counter of changes to tenants' QoS limits. Hint reports it as a change of all
// volumes, because attached snapshots have no heartbeat from which they would learn of it.
const qosChanges = "tenant-qos"

// limitToTenant lowers the limits of a volume that is part of a reply to those of its tenant, which
// may be nil.
func limitToTenant(t *pb.Tenant, v *pb.Volume) {
	own := v.Qos
	iops, bytes := lowerLimit(own.GetIopsMax(), t.GetIopsMax()), lowerLimit(own.GetBytesPerSecondMax(), t.GetBytesPerSecondMax())
	if iops == own.GetIopsMax() && bytes == own.GetBytesPerSecondMax() {
		return
	}
	v.OwnQos = cmp.Or(own, &pb.Qos{})
	v.Qos = &pb.Qos{IopsMax: iops, BytesPerSecondMax: bytes, BurstMs: own.GetBurstMs(),
		IopsMin: min(own.GetIopsMin(), cmp.Or(iops, math.MaxUint64)), BytesPerSecondMin: min(own.GetBytesPerSecondMin(), cmp.Or(bytes, math.MaxUint64))}
}

// lowerLimit returns the stricter of two limits, for which 0 means none.
func lowerLimit(x, y uint64) uint64 { return cmp.Or(min(x, y), max(x, y)) }

// OwnQos returns what is set on a volume from a reply, without its tenant's limits.
func OwnQos(v *pb.Volume) *pb.Qos { return cmp.Or(v.OwnQos, v.Qos) }

// inheritedQos returns the limits that a tenant's clone takes from a parent of the same tenant. A
// clone does not inherit reservations.
func (a *apply) inheritedQos(parent *pb.Volume, tenant string) *pb.Qos {
	q := parent.Qos
	if FormatOf(a.kv) < 7 || tenant == "" || tenant != parent.Tenant || q.GetIopsMax() == 0 && q.GetBytesPerSecondMax() == 0 {
		return nil
	}
	return &pb.Qos{IopsMax: q.IopsMax, BytesPerSecondMax: q.BytesPerSecondMax, BurstMs: q.BurstMs}
}
