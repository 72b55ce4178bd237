// This file frees the space of deleted snapshots by having their layers merged.

package volumeops

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	// ReclaimWait is the timeout for merging the layer of a deleted snapshot.
	ReclaimWait = 24 * time.Hour
	// degradedPoll is the interval at which a merge is checked for replicas that block it.
	degradedPoll = time.Second
)

// errMergeWaits is the cause with which a merge that waits for a store is left to a later attach.
var errMergeWaits = errors.New("merging waits")

// Reclaim merges a volume's deleted layers. An attached volume merges them in the background, and
// Reclaim waits for that only if wait is set. A detached volume is attached for the merge, so
// Reclaim waits in any case. However, without wait, merges that must wait for a store are left to a
// later attach.
func (s SnapshotService) Reclaim(ctx context.Context, name string, wait bool) error {
	v, err := s.Meta.Volume(ctx, name)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(v.Layers, state.AwaitsMerge) && !(wait && state.DefersMerge(v)) || v.HolderHost != "" && !wait {
		return nil
	}
	if v.Owner != "" && s.TaskRun == nil { // only its owner can attach it
		s.Say("the space of the deleted snapshots of volume %s is reclaimed later", name)
		return nil
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	switch store := state.MergesWaitFor(v); {
	case !wait:
		go s.cancelIfMergesWait(ctx, name, cancel)
	case store != "":
		s.Say("waiting until the space of the deleted snapshots of volume %s is reclaimed; this may need %s to be in sync", name, store)
	default:
		s.Say("waiting until the space of the deleted snapshots of volume %s is reclaimed", name)
	}
	err = Volumes(s.Session).WhileAttached(ctx, name, func(host string) error {
		return metaclient.TellHost(ctx, s.Meta, host, pb.HostControlClient.ReclaimVolume, &pb.VolumeRef{Volume: name})
	})
	if cause := context.Cause(ctx); err != nil && errors.Is(cause, errMergeWaits) {
		s.Say("volume %s is degraded, and %v: the rest of the space is reclaimed when it is attached after that", name, cause)
		return nil
	}
	return err
}

// cancelIfMergesWait calls cancel once the volume's remaining merges wait for a store.
func (s SnapshotService) cancelIfMergesWait(ctx context.Context, name string, cancel context.CancelCauseFunc) {
	for linux.Sleep(ctx, degradedPoll) == nil {
		v, verr := s.Meta.Volume(ctx, name)
		hosts, herr := s.Meta.Hosts(ctx)
		if verr != nil || herr != nil { // the next poll decides
			continue
		}
		if m := mergesWaitFor(v, hosts); m != nil {
			cancel(fmt.Errorf("%w until store %s on host %s is in sync", errMergeWaits, shortStore(m.Store), m.Host))
		}
	}
}

// mergesWaitFor returns a member that holds up all merges of a volume, or nil. Merges go on without
// a member only if it is excluded and not resyncing, and only those of layers created since.
func mergesWaitFor(v *pb.Volume, hosts []*pb.HostState) *pb.Member {
	host := func(name string) *pb.HostState {
		if i := slices.IndexFunc(hosts, func(h *pb.HostState) bool { return h.Host.Name == name }); i >= 0 {
			return hosts[i]
		}
		return nil
	}
	goesOn := host(v.HolderHost) != nil && slices.ContainsFunc(v.Layers, func(l *pb.Layer) bool { return state.AwaitsMerge(l) && state.MergeWaitsFor(v, l.Id) == nil })
	for _, m := range v.Members {
		if up := host(m.Host).GetUp(); m.InSync && !up || !m.InSync && (up || !goesOn) {
			return m
		}
	}
	return nil
}
