package host

import (
	"context"

	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// mayDetach restricts a caller with the role attach to the volumes that this host serves for the
// caller's own external clients.
func (h *Host) mayDetach(ctx context.Context, volume string) error {
	p := keyring.Caller(ctx)
	if access.RoleOf(p) != access.Attach {
		return nil
	}
	if ids.IsSnapshot(volume) { // all its readers share it
		return access.MayDetach(p, &pb.Volume{Name: volume})
	}
	v, err := h.meta.Volume(ctx, volume)
	if err != nil {
		return err
	}
	if v.HolderHost != h.cfg.Name {
		return status.Errorf(status.NotFound, "volume %s is not attached on host %s", volume, h.cfg.Name)
	}
	return access.MayDetach(p, v)
}
