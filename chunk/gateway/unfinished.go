package gateway

import (
	"context"
	"time"

	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// An attach can end here after metadata has done it: a takeover waits for seconds, in which
// its command may be interrupted. The last holder has lost the volume then, and metadata
// sends everybody to this host.

// unfinishedLooks are the pauses before metadata is asked: the attach may still be on its way.
var unfinishedLooks = []time.Duration{0, time.Second, 10 * time.Second}

// mayBeDone reports whether an attach has ended otherwise than by an answer.
func mayBeDone(ctx context.Context, err error) bool {
	k := status.Of(err)
	return err != nil && (ctx.Err() != nil || k == status.Unknown || k == status.Unavailable || k == status.Timeout)
}

// finishAttach serves a volume if metadata says that this gateway does. It takes none.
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
