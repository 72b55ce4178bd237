// This file changes a volume's members: the stores that hold its replicas, and which of them are in
// sync.

package state

import (
	"bytes"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func member(v *pb.Volume, store []byte) *pb.Member {
	for _, m := range v.GetMembers() {
		if bytes.Equal(m.Store, store) {
			return m
		}
	}
	return nil
}

// join adds a store to a volume as an in-sync member, and reports whether it is new. A new member
// has none of the volume's chunks, so it has nothing to resync.
func (a *apply) join(v *pb.Volume, store []byte) bool {
	if member(v, store) != nil {
		return false
	}
	s := StoreByID(a.kv, store)
	v.Members = append(v.Members, &pb.Member{Store: s.Id, Incarnation: s.Incarnation, Host: s.Host,
		DataAddr: HostByName(a.kv, s.Host).GetDataAddr(), InSync: true})
	a.kv.Set(key(tUse, s.Id, v.Id), []byte{})
	return true
}

// releaseIfEmpty removes the members of a volume whose chunks a shrink has all removed, so that an
// attach does not wait for stores that hold nothing.
func (a *apply) releaseIfEmpty(v *pb.Volume) {
	if FormatOf(a.kv) < 7 || v.ChunkCount > 0 || len(v.Members) == 0 || len(a.storesInUse(v)) > 0 {
		return
	}
	for _, m := range v.Members {
		a.kv.Delete(key(tUse, m.Store, v.Id))
	}
	v.Members = nil
	v.Revision++
}

func (a *apply) changeMembers(op *pb.ChangeMembers) (*pb.Result, error) {
	res := &pb.Result{}
	for _, ch := range op.Changes {
		r := &pb.MemberResult{}
		v, err := a.changeOne(ch)
		if err != nil {
			r.Status, r.Detail = uint32(status.Of(err)), err.Error()
			v = VolumeByID(a.kv, ch.VolumeId)
		}
		r.Revision = v.GetRevision()
		res.Members = append(res.Members, r)
	}
	return res, nil
}

func (a *apply) changeOne(ch *pb.MemberChange) (*pb.Volume, error) {
	v, err := a.current(ch.VolumeId, ch.Epoch)
	if err != nil {
		return nil, err
	}
	if v.Revision != ch.Revision {
		return nil, conflict(v, ch.Revision)
	}
	n := proto.Clone(v).(*pb.Volume)
	for _, id := range ch.Exclude {
		m := member(n, id)
		if m == nil {
			return nil, status.Errorf(status.NotFound, "store %x is not a member of volume %s", id, v.Name)
		}
		if m.InSync { // keep the floor of the first exclusion: it is the oldest point of doubt
			m.InSync, m.Floor = false, ch.Floor
			a.markOutOfSync(n, m)
		}
	}
	a.noteLate(n, ch)
	if len(ch.Diverged) > 0 {
		if err := a.keepDiverged(n, ch); err != nil {
			return nil, err
		}
	}
	if len(ch.Add) > 0 {
		if err := a.addMember(n, ch); err != nil {
			return nil, err
		}
	}
	if len(ch.Exclude) > 0 {
		if err := a.checkCopies(n); err != nil {
			return nil, err
		}
	}
	if ch.LosesUnflushed && FormatOf(a.kv) >= dataLossFormat {
		n.UnflushedLostEpoch = n.Epoch
		if len(ch.Exclude) > 0 {
			a.event("volume %s continues after a power loss without %s: it has all flushed writes", n.Name, counted(len(ch.Exclude), "store"))
		}
	}
	if len(ch.Exclude) == 0 && isNewLoss(v, ch.Floor) {
		a.recordLostFlush(n)
	}
	a.markMembers(n, ch.Marks)
	n.Revision++
	put(a.kv, key(tVolume, n.Id), n)
	if len(ch.Exclude)+len(ch.Add) > 0 || FormatOf(a.kv) < 7 { // otherwise the change only carries marks
		a.event("volume %s: %s excluded, %d added", n.Name, counted(len(ch.Exclude), "store"), min(1, len(ch.Add)))
	}
	return n, nil
}

func (a *apply) addMember(v *pb.Volume, ch *pb.MemberChange) error {
	s, m := StoreByID(a.kv, ch.Add), member(v, ch.Add)
	if s == nil || m == nil {
		return status.Errorf(status.NotFound, "store %x is not a member of volume %s", ch.Add, v.Name)
	}
	if s.Incarnation != ch.AddIncarnation {
		return status.Errorf(status.Conflict, "store %x is at incarnation %d, not %d: resync it again", ch.Add, s.Incarnation, ch.AddIncarnation)
	}
	m.InSync, m.Incarnation, m.Floor, m.OutUnixNs, m.OutClockNs, m.Older, m.Mark, m.MergeFrom = true, s.Incarnation, 0, 0, 0, false, nil, 0
	m.Late = nil
	return nil
}

// checkCopies verifies that every chunk keeps at least one in-sync replica.
func (a *apply) checkCopies(v *pb.Volume) error {
	good := map[string]bool{}
	for _, m := range v.Members {
		good[string(m.Store)] = m.InSync
	}
	for _, l := range a.layouts(v.Id) {
		if !slices.ContainsFunc(l.stores, func(s []byte) bool { return good[string(s)] }) {
			return status.Errorf(status.Conflict, "%d chunks of volume %s would lose their last in-sync replica: wait for the store to come back", l.chunks, v.Name)
		}
	}
	return nil
}
