// This file keeps a host from obeying metadata that went back in time without a restore, as when the
// nodes' machines are reverted to snapshots. Such metadata hides newer layers and reuses volume ids.

package restores

import (
	"context"
	"encoding/json"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	grpcstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	progressFile = "metadata-progress.json"
	saveEvery    = 10 * time.Second
)

// LeaderHeader is Header for a leader, which also states its cluster's id, its commit index and the end of its log.
func LeaderHeader(l *pb.Lineage, cluster string, committed, last uint64) metadata.MD {
	return headerOf(&pb.NodeReply{Leader: true, Lineage: l, Cluster: cluster, Applied: committed, LastIndex: last})
}

// position is the content of progressFile. It is replaced, never changed.
type position struct {
	Cluster   string   `json:"cluster_id"`
	Founders  []uint64 `json:"founders,omitempty"`
	Committed uint64   `json:"committed"`
	WentBack  bool     `json:"went_back,omitempty"` // permanent, because the other log grows past Committed
}

// covers reports whether a node has the lineage of the position.
func (at *position) covers(n *pb.NodeReply) bool {
	if len(at.Founders) == 0 {
		return n.GetLineage() == nil
	}
	return Related(&pb.Lineage{Founders: at.Founders}, n.GetLineage())
}

// lacks reports whether a node claims to lead without the entry at the position.
func (at *position) lacks(n *pb.NodeReply) bool {
	return n.GetLastIndex() > 0 && n.LastIndex < at.Committed && at.covers(n)
}

// Progress knows the last log entry that a host has seen committed. Raft gives it to every later leader.
type Progress struct {
	path    string
	cluster func() string
	log     *slog.Logger

	unreadable error // not nil: the record may say that the metadata went back

	mu     sync.Mutex // guards the next two; never held during I/O
	at     *position
	warned time.Time

	saved   *position // these two belong to the caller of Save
	savedAt time.Time
}

// OpenProgress reads the record in a host's directory. cluster returns the cluster's id, or "" until
// the host has checked that the metadata nodes are its own.
func OpenProgress(dir string, cluster func() string, log *slog.Logger) *Progress {
	p := &Progress{path: filepath.Join(dir, progressFile), cluster: cluster, log: log, at: &position{}}
	p.saved = p.at
	if _, p.unreadable = readRecord(p.path, p.at, "the metadata nodes were not reverted to an earlier state"); p.unreadable != nil {
		log.Error("this host ignores the metadata until it is restarted with a readable record of its progress, or without one", "err", p.unreadable)
	}
	return p
}

func (p *Progress) position() *position {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.at
}

// Save updates the record. Mere progress is saved only every few seconds, unless this is the last call.
func (p *Progress) Save(last bool) error {
	at := p.position()
	if at == p.saved || !last && at.WentBack == p.saved.WentBack && time.Since(p.savedAt) < saveEvery {
		return nil
	}
	b, err := json.Marshal(at)
	if err == nil {
		err = linux.Replace(p.path, append(b, '\n'))
	}
	if err == nil {
		p.saved, p.savedAt = at, time.Now()
	}
	return err
}

// DialOptions are those of f, and make metadata that went back look unreachable until it is restored.
func (p *Progress) DialOptions(f *Filter) []grpc.DialOption {
	return append([]grpc.DialOption{grpc.WithChainUnaryInterceptor(p.call)}, f.DialOptions()...)
}

func (p *Progress) call(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, next grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	if !toNode(method) || ctx.Value(unfiltered{}) != nil {
		return next(ctx, method, req, reply, conn, opts...)
	}
	if p.unreadable != nil {
		return grpcstatus.Error(codes.Unavailable, p.unreadable.Error())
	}
	send := func(method string, req, reply any) (*pb.NodeReply, error) {
		var header metadata.MD
		err := next(ctx, method, req, reply, conn, append(slices.Clip(opts), grpc.Header(&header))...)
		return sender(header), err
	}
	at := p.position() // before the call, so that the reply must have it
	if at.WentBack {   // such nodes get no heartbeats or commands
		n := &pb.NodeReply{} // a follower may send no header
		if _, err := send(pb.Meta_Node_FullMethodName, &pb.NodeRequest{TermOnly: true}, n); err != nil {
			return err
		} else if at.covers(n) {
			return p.refuse(at, true)
		}
	}
	n, err := send(method, req, reply)
	if err != nil {
		return err
	}
	if !at.lacks(n) {
		p.learn(n)
		return nil
	}
	// A deposed leader may lack the entry too, but only one with a majority answers a query.
	rep := &pb.QueryReply{}
	switch n, err = send(pb.Meta_Query_FullMethodName, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}}, rep); {
	case err != nil:
		return err
	case rep.Status != 0 || !at.lacks(n):
		return grpcstatus.Error(codes.Unavailable, "the metadata node no longer leads")
	case rep.ClusterUuid == at.Cluster:
		return p.refuse(at, true)
	case rep.ClusterUuid == "" && len(rep.Hosts) > 0: // this cluster before its upgrade, or another one
		return p.refuse(at, false)
	}
	return nil // the host has its own advice for another cluster
}

// learn notes what a leader of the host's cluster has committed.
func (p *Progress) learn(n *pb.NodeReply) {
	id := p.cluster()
	if id == "" || n.GetCluster() != id || n.Applied == 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.at.Cluster != id || !p.at.covers(n) || !p.at.WentBack && n.Applied > p.at.Committed {
		p.at = &position{Cluster: id, Founders: n.Lineage.GetFounders(), Committed: n.Applied}
	}
}

// refuse reports that the lineage of at went back, and records it if the leader is certainly of this cluster.
func (p *Progress) refuse(at *position, certain bool) error {
	const what = "the metadata has gone back in time, as after reverting its machines to snapshots"
	p.mu.Lock()
	if certain && !at.WentBack {
		p.at = &position{Cluster: at.Cluster, Founders: at.Founders, Committed: at.Committed, WentBack: true}
	}
	warn := time.Since(p.warned) > warnEvery
	if warn {
		p.warned = time.Now()
	}
	p.mu.Unlock()
	if warn {
		p.log.Error(what+", so this host ignores it: save it with `cairn meta backup`, and restore that or a newer backup with `cairn meta restore`; "+
			"if you bring the current metadata back instead, stop this host and delete "+p.path, "missing_entry", at.Committed)
	}
	return grpcstatus.Error(codes.Unavailable, what)
}
