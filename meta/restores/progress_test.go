package restores

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// progressFixture is a record in version 1 of its format.
const progressFixture = `{"cluster_id":"own","founders":[1],"committed":30,"went_back":true}` + "\n"

func TestProgressRejectsMetadataThatWentBack(t *testing.T) {
	dir, restored := t.TempDir(), &pb.Lineage{Founders: []uint64{1}}
	own := &pb.QueryReply{ClusterUuid: "own"}
	for _, c := range []struct {
		name           string
		lineage        *pb.Lineage
		last           uint64
		answer         *pb.QueryReply
		sent, accepted bool
	}{
		{"the leader", nil, 100, own, true, true},
		{"a deposed leader", nil, 90, &pb.QueryReply{Status: uint32(status.Unavailable)}, true, false},
		{"a leader of an earlier release", nil, 0, own, true, true},
		{"another cluster", nil, 5, &pb.QueryReply{ClusterUuid: "other"}, true, true},
		{"another cluster with a longer log", nil, 5000, &pb.QueryReply{ClusterUuid: "other"}, true, true},
		{"a cluster without an id", nil, 5, &pb.QueryReply{Hosts: []*pb.HostState{{}}}, true, false},
		{"the leader again", nil, 100, own, true, true},
		{"a reverted leader", nil, 90, own, true, false},
		{"the same when its log has grown", nil, 200, own, false, false},
		{"a restored leader of an earlier release", restored, 0, own, true, true},
		{"a restored leader", restored, 30, own, true, true},
		{"which is reverted too", restored, 20, own, true, false},
	} {
		p, sent := OpenProgress(dir, func() string { return "own" }, slog.New(slog.DiscardHandler)), false
		err := p.call(t.Context(), pb.Meta_Renew_FullMethodName, nil, nil, nil, func(_ context.Context, method string, _, reply any, _ *grpc.ClientConn, opts ...grpc.CallOption) error {
			sent = sent || method == pb.Meta_Renew_FullMethodName
			if c.last > 0 {
				*opts[0].(grpc.HeaderCallOption).HeaderAddr = LeaderHeader(c.lineage, c.answer.ClusterUuid, c.last, c.last)
			}
			switch rep := reply.(type) {
			case *pb.QueryReply:
				rep.Status, rep.ClusterUuid, rep.Hosts = c.answer.Status, c.answer.ClusterUuid, c.answer.Hosts
			case *pb.NodeReply:
				rep.Lineage = c.lineage
			}
			return nil
		})
		if sent != c.sent || (err == nil) != c.accepted {
			t.Errorf("%s: sent %v, %v", c.name, sent, err)
		}
		must(t, p.Save(false))
	}
	if b, err := os.ReadFile(filepath.Join(dir, progressFile)); string(b) != progressFixture {
		t.Errorf("the record is %s: %v", b, err)
	}
}
