package server

import (
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestOutdatedClientIsRefusedOnceTheUpgradeIsFinished(t *testing.T) {
	t.Parallel()
	for _, format := range []uint32{state.SafeguardsFormat - 1, state.SafeguardsFormat} {
		tr := newTrio(t, func(_ int, c *Config) { c.format = format })
		ctx := tr.ctx()
		until(t, func() string {
			s := tr.nodes[tr.leader()]
			if _, err := s.serving(); err != nil || s.node().FormatInUse != format {
				return "the state version has not risen"
			}
			return ""
		})
		refused := func(cmd *pb.Command) (is bool) {
			until(t, func() string {
				conn, err := grpc.NewClient("passthrough:///"+tr.addrs()[tr.leader()], grpc.WithNoProxy(), grpc.WithTransportCredentials(insecure.NewCredentials()))
				if err != nil {
					t.Fatal(err)
				}
				defer func() { _ = conn.Close() }()
				res, err := pb.NewMetaClient(conn).Do(ctx, cmd)
				if kind := status.Kind(res.GetStatus()); err != nil || kind == status.Unavailable || kind == status.Unknown {
					return "the leader has changed"
				}
				is = res.Refused && strings.Contains(res.Detail, "upgrade this command line")
				return ""
			})
			return is
		}
		remove := &pb.Command{Op: &pb.Command_DeleteVm{DeleteVm: &pb.DeleteVM{Name: "web"}}}
		if got := refused(remove); got != (format == state.SafeguardsFormat) {
			t.Errorf("at version %d, the removal of a VM is refused: %v", format, got)
		}
		if refused(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "claim", Replicas: 1}}}) {
			t.Errorf("at version %d, an older CSI driver cannot create a volume", format)
		}
		if _, err := tr.client().Do(ctx, remove); status.Of(err) != status.NotFound {
			t.Errorf("at version %d, this release gets %v", format, err)
		}
	}
}
