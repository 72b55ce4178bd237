// Package admintest has the stand-ins for a cluster with which the operations are tested.
package admintest

import (
	"context"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// TaskMeta serves the real state machine. The test plays the leader and the host.
type TaskMeta struct {
	pb.UnimplementedMetaServer
	T    *testing.T
	addr string
	Mu   sync.Mutex // guards kv
	Kv   state.KV

	others *pb.QueryReply // the answer to all queries but those for tasks
}

func (m *TaskMeta) Do(_ context.Context, cmd *pb.Command) (*pb.Result, error) {
	m.Mu.Lock()
	defer m.Mu.Unlock()
	cmd.TimeUnixNs = time.Now().UnixNano()
	return state.Apply(m.Kv, cmd), nil
}

func (m *TaskMeta) Query(_ context.Context, q *pb.QueryRequest) (*pb.QueryReply, error) {
	m.Mu.Lock()
	defer m.Mu.Unlock()
	if q.GetTasks() == nil {
		return m.others, nil
	}
	return &pb.QueryReply{Tasks: slices.DeleteFunc(state.Tasks(m.Kv), func(t *pb.Task) bool {
		return q.GetTasks().Id != 0 && t.Id != q.GetTasks().Id || q.GetTasks().Active && admin.TaskEnded(t)
	})}, nil
}

func NewTaskMeta(t *testing.T, hostFeatures ...string) *TaskMeta {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	m, srv := &TaskMeta{T: t, addr: l.Addr().String(), Kv: state.NewMem()}, grpc.NewServer()
	state.Apply(m.Kv, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: state.Format}}})
	pb.RegisterMetaServer(srv, m)
	ended := make(chan error, 1)
	go func() { ended <- srv.Serve(l) }()
	t.Cleanup(func() { srv.Stop(); <-ended })
	host := &pb.Host{Name: "h", DataAddr: "h:1", Features: hostFeatures}
	m.Must(m.Session(nil).Do(t.Context(), &pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: host}}}))
	return m
}

func (m *TaskMeta) Must(err error) {
	m.T.Helper()
	if err != nil {
		m.T.Fatal(err)
	}
}

func (m *TaskMeta) Session(a *pb.TaskAttempt) *admin.Session {
	c := metaclient.New(metaclient.Config{Addrs: []string{m.addr}, Task: a})
	m.T.Cleanup(func() { _ = c.Close() })
	return &admin.Session{Meta: c, Say: m.T.Logf}
}

func (m *TaskMeta) Row(id uint64) *pb.Task {
	m.Mu.Lock()
	defer m.Mu.Unlock()
	return state.TaskByID(m.Kv, id)
}

// Answer sets the reply to queries that are not about tasks.
func (m *TaskMeta) Answer(rep *pb.QueryReply) {
	m.Mu.Lock()
	defer m.Mu.Unlock()
	m.others = rep
}

// WithLoss returns a cluster whose volume has lost data at the time 5, between its snapshots "old" and "new".
func WithLoss(t *testing.T, trusted bool) *TaskMeta {
	m := NewTaskMeta(t, state.FeatureTasks)
	m.Mu.Lock()
	defer m.Mu.Unlock()
	m.others = &pb.QueryReply{Volumes: []*pb.Volume{{Id: 1, Name: "db", DataLoss: &pb.DataLoss{UnixNs: 5, BelowLayer: 2},
		Layers: []*pb.Layer{{Id: 1, Name: "old", State: pb.LayerState_LAYER_STATE_SNAPSHOT}, {Id: 2, Name: "new", State: pb.LayerState_LAYER_STATE_SNAPSHOT}}}}}
	if trusted {
		m.others.Volumes[0].Tags = map[string]string{"cairn.loss-trusted": "5"}
	}
	return m
}

func SnapshotLayer(id uint32, name, owner string) *pb.Layer {
	return &pb.Layer{Id: id, Name: name, Owner: owner, State: pb.LayerState_LAYER_STATE_SNAPSHOT, CreatedUnixNs: int64(id)}
}
