package state

import (
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file manages a volume's replica count. An explicit count is either granted or refused.
// Without one, a volume gets defaultReplicas. If there are not enough failure domains yet, it
// starts with fewer replicas and is recorded as wanting more. The leader raises the count once
// there is space (Housekeeping.more_copies), and the volume's gateway builds the new replicas, as
// after any change of the count.

const defaultReplicas = 3

// listWanting updates the index of volumes that want more replicas when a volume changes from old
// to v. Either may be nil.
func listWanting(kv KV, old, v *pb.Volume) {
	switch was, is := old.GetReplicasWanted() > 0, v.GetReplicasWanted() > 0; {
	case is && !was:
		kv.Set(key(tWanting, v.Id), []byte{})
	case was && !is:
		kv.Delete(key(tWanting, old.Id))
	}
}

// Wanting returns up to limit volumes that want more replicas, with ids above after.
func Wanting(kv KV, after uint64, limit int) (out []*pb.Volume) {
	kv.Scan(key(tWanting), key(tWanting, after+1), func(k, _ []byte) bool {
		out = append(out, VolumeByID(kv, u64(k[1:])))
		return len(out) < limit
	})
	return out
}

// MoreCopies returns the replica count to request for a volume when the given number of failure
// domains have free space, or nil if the count cannot be raised. credit is Command.credit_bytes.
func MoreCopies(kv KV, v *pb.Volume, domains int, credit uint64) *pb.MoreCopies {
	for n := min(v.ReplicasWanted, uint32(domains)); n > v.Replicas && v.DeletedUnixNs == 0; n-- {
		more := AllocatedBytes(v) * uint64(n-v.Replicas)
		if checkStorage(tenantNamed(kv, v.Tenant), 0, more) == nil && (&apply{kv: kv, cmd: &pb.Command{CreditBytes: credit}}).checkReplicas(v, n) == nil {
			return &pb.MoreCopies{VolumeId: v.Id, Replicas: n}
		}
	}
	return nil
}

// moreCopies raises the replica counts of volumes that want more. It skips increases that are no
// longer possible.
func (a *apply) moreCopies(ms []*pb.MoreCopies) {
	for _, m := range ms {
		v := VolumeByID(a.kv, m.VolumeId)
		if v == nil {
			continue
		}
		if can := MoreCopies(a.kv, v, int(m.Replicas), a.cmd.GetCreditBytes()); can != nil {
			a.keepReplicas(v, can.Replicas, v.ReplicasWanted)
		}
	}
}

func (a *apply) setReplicas(op *pb.SetReplicas) (*pb.Result, error) {
	v, err := a.findEvenStandby(op.Volume, "")
	if err != nil {
		return nil, err
	}
	if op.Replicas < 1 || op.Replicas > 5 {
		return nil, status.Errorf(status.Invalid, "invalid replica count %d: use 1 to 5", op.Replicas)
	}
	if err := a.checkReplicas(v, op.Replicas); err != nil {
		return nil, err
	}
	a.keepReplicas(v, op.Replicas, 0)
	return &pb.Result{Volume: v}, nil
}

// checkReplicas returns an error if a volume cannot have n replicas.
func (a *apply) checkReplicas(v *pb.Volume, n uint32) error {
	p := a.pool(v.Domain, v.SizeBytes, n)
	if p.domains < int(n) {
		return p.tooFewDomains(n, v.Domain)
	}
	oversize := FormatOf(a.kv) >= 7 && p.checkFits(v.SizeBytes, v.Replicas) != nil // as restored; it needs its replicas all the same
	if err := p.checkFits(v.SizeBytes, n); err != nil && !oversize {
		return err
	}
	will := proto.CloneOf(v)
	will.Replicas = n
	return a.checkMore(v, will)
}

// keepReplicas sets a volume's replica count. It raises the revision, so that an allocation placed
// for the old count is placed again.
func (a *apply) keepReplicas(v *pb.Volume, n, wanted uint32) {
	a.eventFor(v.Tenant, "volume %s: replica count set to %d (was %d)", v.Name, n, v.Replicas)
	if v.Replicas, v.ReplicasWanted = n, wanted; n >= wanted {
		v.ReplicasWanted = 0
	}
	v.Revision++
	put(a.kv, key(tVolume, v.Id), v)
}
