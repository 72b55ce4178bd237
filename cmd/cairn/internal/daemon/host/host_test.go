package host

import (
	"context"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metanode"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// A metadata node and a host start in this process from daemon configurations. The host registers
// with the cluster, and can start again after it is closed.
func TestHostStartsAndRestarts(t *testing.T) {
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	const api, raft = "127.77.0.1:7100", "127.77.0.1:7101" // used by no other test
	node, err := metanode.Start(&config.MetaNode{ID: "meta-1", Dir: filepath.Join(dir, "meta-1"), Cluster: "c", API: api, Raft: raft,
		Peers: []config.Peer{{ID: "meta-1", API: api, Raft: raft}}, TimeoutMs: 200}, log)
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := node.Close(); err != nil {
			t.Error(err)
		}
	}()
	cfg := &config.Host{Name: "host-1", Dir: filepath.Join(dir, "host-1"), Cluster: "c", Meta: []string{api}, Data: "127.77.0.2:7200", Control: "127.77.0.2:7201",
		Stores: []config.Store{{Path: filepath.Join(dir, "store"), Size: "1G", Thin: true}}}
	if err := cfg.Check(); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		h, err := Start(t.Context(), cfg, log)
		if err != nil {
			t.Fatal(err)
		}
		c := client.New(client.Config{Addrs: []string{api}, Who: "test", GiveUp: time.Minute})
		hosts, err := c.Hosts(t.Context())
		if err != nil || len(hosts) != 1 || hosts[0].Host.Name != "host-1" || len(hosts[0].Stores) != 1 {
			t.Errorf("the cluster knows %v: %v", hosts, err)
		}
		if _, err := client.OnHost(t.Context(), c, "host-1", pb.HostControlClient.HostStatus, &pb.HostStatusRequest{}); err != nil {
			t.Errorf("it does not answer: %v", err)
		}
		callsAreBounded(t, cfg.Control)
		if err := c.Close(); err != nil {
			t.Error(err)
		}
		if err := h.Close(); err != nil {
			t.Error(err)
		}
	}
}

// callsAreBounded checks the limits on request size and on concurrent calls per connection: a call
// beyond the limit waits until another ends.
func callsAreBounded(t *testing.T, addr string) {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithNoProxy(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	c, ctx := pb.NewHostControlClient(conn), t.Context()
	if _, err := c.HostStatus(ctx, &pb.HostStatusRequest{}); err != nil { // the client learns the limit with this call
		t.Fatal(err)
	}
	if _, err := c.VolumeStats(ctx, &pb.VolumeRef{Volume: strings.Repeat("x", 4<<20)}); status.Code(err) != codes.ResourceExhausted {
		t.Errorf("a request of more than 4 MiB: %.200v", err)
	}
	for range maxCalls - 1 {
		if _, err := c.BorrowVolume(ctx); err != nil { // the stream stays open, waiting for a volume name
			t.Fatal(err)
		}
	}
	last, end := context.WithCancel(ctx)
	if _, err := c.BorrowVolume(last); err != nil {
		t.Fatal(err)
	}
	soon, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	defer cancel()
	if _, err := c.HostStatus(soon, &pb.HostStatusRequest{}); status.Code(err) != codes.DeadlineExceeded {
		t.Errorf("call %d of a connection: %v", maxCalls+1, err)
	}
	end()
	if _, err := c.HostStatus(ctx, &pb.HostStatusRequest{}); err != nil {
		t.Errorf("after one has ended: %v", err)
	}
}

func TestFaultsOfBlockDevicesAreReported(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	h := s.host(s.config("host-1", 1, s.path("disk")))
	eventually(t, "the host keeps its devices", func() bool {
		h.devices.mu.Lock()
		defer h.devices.mu.Unlock()
		if h.devices.ctx != nil {
			h.keepDevice("v", 1<<19) // no such device exists
		}
		return h.devices.ctx != nil
	})
	eventually(t, "the host reports the device", func() bool {
		return slices.ContainsFunc(h.failedWork(), func(r *pb.Retry) bool { return r.Kind == "block-device" && strings.Contains(r.Why, "volume v") })
	})
}
