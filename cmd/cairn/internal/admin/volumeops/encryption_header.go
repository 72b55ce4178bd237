package volumeops

import (
	"context"
	"slices"

	"github.com/cairnstore/cairn/chunk/survey"
	"github.com/cairnstore/cairn/proto/pb"
)

// findHeader returns the newest encryption header of a restored volume from the hosts that store
// any of its data, or nil if there is none. A volume that was encrypted after the metadata backup,
// if opened as unencrypted, would accept writes that could not be read later.
func (s VolumeService) findHeader(ctx context.Context, v *pb.Volume, hosts []*pb.HostState, stores []*survey.Store) (best *pb.Header, err error) {
	for _, h := range hosts {
		if !slices.ContainsFunc(stores, func(st *survey.Store) bool { return st.Host == h.Host.Name && st.Has != nil }) {
			continue
		}
		rep, err := callWhileStarting(ctx, s.Session, h.Host, pb.HostControlClient.FindHeader, &pb.VolumeRef{Volume: v.Name})
		if err != nil {
			return nil, err
		}
		if rep.Header.GetVersion() > best.GetVersion() {
			best = rep.Header
		}
	}
	return best, nil
}
