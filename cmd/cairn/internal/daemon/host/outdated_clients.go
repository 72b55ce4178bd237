// This file refuses the calls with which the command line of 1.2.0 cuts a guest's power or unplugs its devices unasked.

package host

import (
	"context"
	"path"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/state"
)

// outdatedUnary cannot refuse an export: the CSI driver borrows a volume for a snapshot in the same way.
func (h *Host) outdatedUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	switch path.Base(info.FullMethod) {
	case "StopVM", "RebootVM", "UnplugVM", "UnplugNIC":
		if h.stateVersion.Load() >= state.SafeguardsFormat && access.Outdated(ctx) {
			return refused(info.FullMethod, access.ErrOutdated)
		}
	}
	return next(ctx, req)
}
