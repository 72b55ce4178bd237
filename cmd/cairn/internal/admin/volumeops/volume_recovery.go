// This file recovers a volume without an in-sync replica, and reports what that loses.

package volumeops

import (
	"context"
	"fmt"

	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// RecoverVolume describes the recovery of a volume that has no in-sync replica.
type RecoverVolume struct {
	request.Acts

	Name    string   `json:"-" path:"name" doc:"name"`
	Accept  string   `json:"accept,omitempty" flag:"accept" doc:"token of the report whose data loss you accept; without it nothing changes"`
	Without []string `json:"without,omitempty" flag:"without,list" doc:"in-sync store that is unreachable and permanently lost"`

	DiscardDiverged bool `json:"discardDiverged,omitempty" flag:"discard-diverged" doc:"keep the volume as it is, and give up the flushed writes that only its diverged replicas have"`
}

// RecoverWithout compares a volume's replicas, other than those on the named stores. With the token of
// an earlier report, it accepts that report's loss and brings the replicas into sync.
func (s VolumeService) RecoverWithout(ctx context.Context, r RecoverVolume) (*Recovery, error) {
	if r.DiscardDiverged {
		return s.discardDiverged(ctx, r)
	}
	req := &pb.RecoverVolumeRequest{Volume: r.Name, Accept: r.Accept, Who: s.Who}
	for _, store := range r.Without {
		st, err := s.FindStore(ctx, store)
		if err != nil {
			return nil, err
		}
		req.Without = append(req.Without, st.Store.Id)
	}
	snapshots, clones, err := s.dependents(ctx, r.Name)
	if err != nil {
		return nil, err
	}
	rep, err := s.Recover(ctx, req)
	if err != nil {
		return nil, err
	}
	w := viewRecovery(r.Name, rep)
	w.Snapshots, w.Clones = snapshots, clones
	return &w, nil
}

// discardDiverged lets a volume's diverged replicas resync. The volume may be in use.
func (s VolumeService) discardDiverged(ctx context.Context, r RecoverVolume) (*Recovery, error) {
	if r.Accept != "" || len(r.Without) > 0 {
		return nil, status.Errorf(status.Invalid, "--discard-diverged recovers nothing, so it cannot be combined with --accept or --without")
	}
	v, err := s.Meta.Volume(ctx, r.Name)
	if err != nil {
		return nil, err
	}
	if err := s.Do(ctx, &pb.Command{Op: &pb.Command_DiscardDiverged{DiscardDiverged: &pb.DiscardDiverged{VolumeId: v.Id}}}); err != nil {
		return nil, err
	}
	w := viewRecovery(r.Name, &pb.RecoveryReport{Loss: "the flushed writes that only the diverged replicas had"})
	w.Snapshots, w.Clones = []string{}, []string{}
	return &w, nil
}

// Recovery is the JSON output of `cairn volume recover`.
type Recovery struct {
	_ struct{} `doc:"what a volume without an in-sync replica would lose"`

	Volume    string            `json:"volume" doc:"name of the volume"`
	Token     string            `json:"token" doc:"pass it as accept to recover with this loss"`
	Recovered bool              `json:"recovered" doc:"whether the replicas are in sync again"`
	Copies    []RecoveryReplica `json:"copies" doc:"the replicas"`
	Chunks    uint64            `json:"chunks" doc:"number of chunks compared"`
	Unlike    uint64            `json:"unlikeBlocks" doc:"blocks in which the replicas differ"`
	Uncertain []Range           `json:"uncertain" doc:"the first ranges in which the replicas differ"`
	Dropped   uint64            `json:"droppedBlocks" doc:"blocks with a newer write that never completed"`
	LostBytes uint64            `json:"lostBytes" doc:"bytes that no replica has"`
	Lost      []Range           `json:"lost" doc:"the first lost ranges"`
	Loss      string            `json:"loss" doc:"the loss in words"`
	Snapshots []string          `json:"snapshots" doc:"the snapshots that the loss may affect, as VOLUME@NAME"`
	Clones    []string          `json:"clones" doc:"the clones that the loss may affect, at any depth"`
}

// RecoveryReplica is a replica that a recovery has examined.
type RecoveryReplica struct {
	_ struct{} `doc:"a replica that a recovery has examined"`

	Store    string `json:"store" doc:"ID of the store"`
	Host     string `json:"host" doc:"name of the host"`
	Reached  bool   `json:"reached" doc:"whether it was reachable"`
	InSync   bool   `json:"inSync" doc:"whether the replica has all acknowledged writes"`
	OutSince string `json:"outSince,omitempty" doc:"when it went out of sync"`
	Behind   bool   `json:"behind" doc:"whether it missed writes that others have"`
}

func viewRecovery(name string, r *pb.RecoveryReport) Recovery {
	w := Recovery{Volume: name, Token: r.Token, Recovered: r.Done, Copies: []RecoveryReplica{}, Chunks: r.Chunks, Unlike: r.UnlikeBlocks, Dropped: r.DroppedBlocks,
		Uncertain: viewRanges(r.Unlike), LostBytes: r.LostBytes, Lost: viewRanges(r.Lost), Loss: r.Loss}
	for _, c := range r.Copies {
		v := RecoveryReplica{Store: fmt.Sprintf("%x", c.Store), Host: c.Host, Reached: c.Reached, InSync: c.InSync, Behind: c.Behind}
		if c.OutUnixNs > 0 {
			v.OutSince = units.Time(c.OutUnixNs)
		}
		w.Copies = append(w.Copies, v)
	}
	return w
}

func viewRanges(l []*pb.Range) []Range {
	out := make([]Range, 0, len(l))
	for _, x := range l {
		out = append(out, Range{Offset: x.Offset, Length: x.Length})
	}
	return out
}
