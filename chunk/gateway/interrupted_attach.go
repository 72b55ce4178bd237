package gateway

import (
	"context"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file completes attaches that were interrupted after metadata committed them. A takeover
// waits for seconds, during which its command may be canceled. The previous holder has then lost
// the volume, and metadata directs all clients to this host.

// unfinishedLooks are the pauses before each metadata query. The attach may still be in flight at
// the first ones.
var unfinishedLooks = []time.Duration{0, time.Second, 10 * time.Second}

// mayBeDone reports whether an attach failed without a definite answer from metadata.
func mayBeDone(ctx context.Context, err error) bool {
	k := status.Of(err)
	return err != nil && (ctx.Err() != nil || k == status.Unknown || k == status.Unavailable || k == status.Timeout)
}

// finishAttach serves a volume if metadata assigns it to this gateway. It never takes a volume from
// another holder.
func (g *Gateway) finishAttach(name string) {
	for _, pause := range unfinishedLooks {
		if linux.Sleep(g.ctx, pause) != nil {
			return
		}
		rep, err := g.cfg.Meta.Query(g.ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: name}})
		if err != nil || len(rep.Volumes) != 1 {
			continue
		}
		if v := rep.Volumes[0]; v.HolderSession != g.session || v.Borrowed || v.Maintenance {
			continue
		}
		g.reattach(g.ctx, rep.Volumes[0])
		return
	}
}
