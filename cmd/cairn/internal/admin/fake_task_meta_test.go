package admin

import (
	"context"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// taskMeta serves the real state machine. The test plays the leader and the host.
type taskMeta struct {
	pb.UnimplementedMetaServer
	t    *testing.T
	addr string
	mu   sync.Mutex // guards kv
	kv   state.KV

	others *pb.QueryReply // the answer to all queries but those for tasks
}

func (m *taskMeta) Do(_ context.Context, cmd *pb.Command) (*pb.Result, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	cmd.TimeUnixNs = time.Now().UnixNano()
	return state.Apply(m.kv, cmd), nil
}

func (m *taskMeta) Query(_ context.Context, q *pb.QueryRequest) (*pb.QueryReply, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if q.GetTasks() == nil {
		return m.others, nil
	}
	return &pb.QueryReply{Tasks: slices.DeleteFunc(state.Tasks(m.kv), func(t *pb.Task) bool {
		return q.GetTasks().Id != 0 && t.Id != q.GetTasks().Id || q.GetTasks().Active && TaskEnded(t)
	})}, nil
}

func newTaskMeta(t *testing.T, hostFeatures ...string) *taskMeta {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	m, srv := &taskMeta{t: t, addr: l.Addr().String(), kv: state.NewMem()}, grpc.NewServer()
	state.Apply(m.kv, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: state.Format}}})
	pb.RegisterMetaServer(srv, m)
	ended := make(chan error, 1)
	go func() { ended <- srv.Serve(l) }()
	t.Cleanup(func() { srv.Stop(); <-ended })
	host := &pb.Host{Name: "h", DataAddr: "h:1", Features: hostFeatures}
	m.must(m.session(nil).Do(t.Context(), &pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: host}}}))
	return m
}

func (m *taskMeta) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *taskMeta) session(a *pb.TaskAttempt) *Session {
	c := metaclient.New(metaclient.Config{Addrs: []string{m.addr}, Task: a})
	m.t.Cleanup(func() { _ = c.Close() })
	return &Session{Meta: c, Say: m.t.Logf}
}

func (m *taskMeta) row(id uint64) *pb.Task {
	m.mu.Lock()
	defer m.mu.Unlock()
	return state.TaskByID(m.kv, id)
}

// answer sets the reply to queries that are not about tasks.
func (m *taskMeta) answer(rep *pb.QueryReply) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.others = rep
}

// withLoss returns a cluster whose volume has lost data at the time 5, between its snapshots "old" and "new".
func withLoss(t *testing.T, trusted bool) *taskMeta {
	m := newTaskMeta(t, state.FeatureTasks)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.others = &pb.QueryReply{Volumes: []*pb.Volume{{Id: 1, Name: "db", DataLoss: &pb.DataLoss{UnixNs: 5, BelowLayer: 2},
		Layers: []*pb.Layer{{Id: 1, Name: "old", State: pb.LayerState_LAYER_STATE_SNAPSHOT}, {Id: 2, Name: "new", State: pb.LayerState_LAYER_STATE_SNAPSHOT}}}}}
	if trusted {
		m.others.Volumes[0].Tags = map[string]string{"cairn.loss-trusted": "5"}
	}
	return m
}

func snapshotLayer(id uint32, name, owner string) *pb.Layer {
	return &pb.Layer{Id: id, Name: name, Owner: owner, State: pb.LayerState_LAYER_STATE_SNAPSHOT, CreatedUnixNs: int64(id)}
}
