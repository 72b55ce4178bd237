package clusterops

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// unmatchedNodes is a cluster whose voters share no address with a host. The first one is down.
type unmatchedNodes struct {
	pb.UnimplementedMetaServer
	voters int
}

func (unmatchedNodes) Node(context.Context, *pb.NodeRequest) (*pb.NodeReply, error) {
	return &pb.NodeReply{Leader: true}, nil
}

func (m unmatchedNodes) Query(context.Context, *pb.QueryRequest) (*pb.QueryReply, error) {
	rep := &pb.QueryReply{}
	for i := range m.voters {
		rep.Hosts = append(rep.Hosts, &pb.HostState{Up: true, Host: &pb.Host{Name: fmt.Sprint("h", i)}})
		rep.Nodes = append(rep.Nodes, &pb.NodeReply{Name: fmt.Sprint("m", i), Role: "voter", State: "follower"})
	}
	rep.Nodes[0].State = "unreachable"
	return rep, nil
}

func TestMaintenanceIsRefusedIfTheQuorumIsInDoubt(t *testing.T) {
	for voters, want := range map[int]status.Kind{2: status.OK, 3: status.Conflict, 5: status.OK} {
		t.Run(fmt.Sprint(voters, " voters"), func(t *testing.T) {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			srv := grpc.NewServer()
			pb.RegisterMetaServer(srv, unmatchedNodes{voters: voters})
			go func() { _ = srv.Serve(l) }()
			defer srv.Stop()
			s := &admin.Session{Meta: metaclient.New(metaclient.Config{Addrs: []string{l.Addr().String()}})}
			defer s.Meta.Close()
			if _, err := Hosts(s).awaitSpare(t.Context(), "h1", Maintenance{}, time.Time{}); status.Of(err) != want {
				t.Errorf("got %v, want %v", err, want)
			}
			if _, err := Hosts(s).awaitSpare(t.Context(), "h1", Maintenance{Force: true}, time.Time{}); err != nil {
				t.Errorf("forced: %v", err)
			}
		})
	}
}

func TestSeparateMetaWaivesOnlyTheDoubt(t *testing.T) {
	w := &health.Cluster{
		Hosts: []health.Host{{Name: "a", Up: true, Control: "a:1"}, {Name: "b", Up: true, Control: "b:1"}},
		Meta: []health.MetaNode{{Name: "m1", Addr: "b:2", Role: "voter", Leader: true}, {Name: "m2", Addr: "c:2", Role: "voter", State: "follower"},
			{Name: "m3", Addr: "d:2", Role: "voter", State: "unreachable"}},
	}
	stops := func(host string, separate bool) string { return clearanceOf(w, host, health.Outage{}, separate).stops }
	if why := stops("a", false); !strings.Contains(why, "--separate-meta") || !strings.Contains(why, "m3 is unreachable") {
		t.Errorf("the refusal lacks its cause or remedy: %q", why)
	}
	if a, b := stops("a", true), stops("b", true); a != "" || b == "" {
		t.Errorf("without a node: %q; with one: %q", a, b)
	}
}
