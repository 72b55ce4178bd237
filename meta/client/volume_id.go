package client

import (
	"context"
	"strings"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// ResolveVolume converts id:N into the volume's current name, and id:N@SNAPSHOT into NAME@SNAPSHOT.
// N may be followed by a dot and the cluster's ID.
// It returns any other name unchanged, without a request. A deleted volume is status.NotFound,
// because its name may belong to another volume by now.
func (c *Client) ResolveVolume(ctx context.Context, name string) (string, error) {
	id, _ := ids.ParseName(name)
	if !strings.HasPrefix(id, "id:") {
		return name, nil
	}
	if _, _, ok := ids.ParseVolumeID(id); !ok {
		return "", status.Errorf(status.NotFound, "there is no volume %q: an id is a number, as in id:7", id)
	}
	v, err := c.Volume(ctx, id)
	if err != nil {
		return "", err
	}
	if v.DeletedUnixNs > 0 {
		return "", status.Errorf(status.NotFound, "volume %s (%s) was deleted: `cairn volume undelete %s` restores it", v.Name, id, id)
	}
	return v.Name + name[len(id):], nil
}
