// Package restores keeps hosts and clients from obeying metadata nodes that a restore has left behind.
//
// Such nodes have valid keys, and a majority of them can elect a leader while it cannot reach the
// restored cluster. So the nodes of a restored cluster send their lineage with every reply, and a
// [Filter] that has heard from their leader rejects the replies of all earlier lineages. Package
// meta/server creates lineages, and keeps the nodes themselves apart.
package restores

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	grpcstatus "google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// File is the name of the record in the directory of a host or a login.
const File = "restored.json"

const (
	headerKey = "cairn-lineage-bin" // a NodeReply with only the fields of Header or LeaderHeader
	warnEvery = time.Minute
)

// Related reports whether two nodes share one history. nil stands for a cluster that was never restored.
func Related(a, b *pb.Lineage) bool {
	if a == nil || b == nil {
		return a == b
	}
	return slices.ContainsFunc(a.Founders, func(id uint64) bool { return slices.Contains(b.Founders, id) })
}

// Header returns the gRPC header by which a metadata node states its lineage.
func Header(l *pb.Lineage, leads bool) metadata.MD {
	return headerOf(&pb.NodeReply{Leader: leads, Lineage: l})
}

func headerOf(n *pb.NodeReply) metadata.MD {
	b, _ := proto.Marshal(n) // its only string is hexadecimal
	return metadata.Pairs(headerKey, string(b))
}

// sender returns nil if the header states no lineage.
func sender(header metadata.MD) *pb.NodeReply {
	n := &pb.NodeReply{}
	if v := header.Get(headerKey); len(v) != 1 || proto.Unmarshal([]byte(v[0]), n) != nil {
		return nil
	}
	return n
}

// record is the content of File.
type record struct {
	Founders []uint64 `json:"founders"`
	Started  int64    `json:"started_unix_ns"`
}

// readRecord reads a file into v, if it exists. ensure says what its deletion requires.
func readRecord(path string, v any, ensure string) (found bool, err error) {
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	} else if err != nil {
		return false, status.Errorf(status.IO, "%s cannot be read (%w): repair that, or make sure that %s, and delete the file", path, err, ensure)
	}
	if err := json.Unmarshal(b, v); err != nil {
		return false, status.Errorf(status.Corrupt, "%s is corrupt (%w): make sure that %s, and delete the file", path, err, ensure)
	}
	return true, nil
}

// Filter knows the latest restore whose leader a host or client has reached. It is safe for concurrent use.
type Filter struct {
	path       string // "" if there is no record
	client     bool   // not a host or its fencing agent
	unreadable error  // not nil: the client's record cannot be read, so every node is rejected
	log        *slog.Logger

	ofCluster func(id string) *Filter // not nil: a leader must also pass the filter of its cluster

	mu     sync.Mutex // guards the next two; never held during I/O
	latest *pb.Lineage
	warned time.Time

	saving sync.Mutex // guards saved, and the file
	saved  *pb.Lineage
}

// Open reads the record in a host's directory, if there is one.
func Open(dir string, log *slog.Logger) (*Filter, error) { return open(filepath.Join(dir, File), log) }

func open(path string, log *slog.Logger) (*Filter, error) {
	f, r := &Filter{path: path, log: log}, record{}
	found, err := readRecord(path, &r, "no metadata node from before the last restore runs")
	if found {
		f.latest = &pb.Lineage{Founders: r.Founders, StartedUnixNs: r.Started}
		f.saved = f.latest
	}
	return f, err
}

// Known returns the latest restore, or nil if the filter knows of none.
func (f *Filter) Known() *pb.Lineage {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.latest
}

// Save brings the record up to date. The caller must have checked that the nodes belong to the host's cluster.
func (f *Filter) Save() error {
	f.saving.Lock()
	defer f.saving.Unlock()
	l := f.Known()
	if l == f.saved {
		return nil
	}
	b, err := json.Marshal(record{l.Founders, l.StartedUnixNs})
	if err != nil {
		return err
	}
	if err := linux.Replace(f.path, append(b, '\n')); err != nil {
		return err
	}
	f.saved = l
	return nil
}

// admit rejects a node of an earlier lineage. It learns only from a leader, because any other node
// may be the leftover of a restore that was given up.
func (f *Filter) admit(n *pb.NodeReply, name string) error {
	if f.unreadable != nil {
		return f.unreadable
	}
	if f.ofCluster != nil && n.Leader && n.Cluster != "" {
		if err := f.ofCluster(n.Cluster).admit(n, name); err != nil {
			return err
		}
	}
	f.mu.Lock()
	later := n.Lineage.GetStartedUnixNs() > f.latest.GetStartedUnixNs()
	if later && n.Leader {
		f.latest = n.Lineage
	}
	pending := n.Lineage != nil && len(n.Lineage.Founders) == 0 // it can only say what it waits for
	ok := later || f.client && pending || f.latest == nil || Related(f.latest, n.Lineage)
	warn := !ok && time.Since(f.warned) > warnEvery
	if warn {
		f.warned = time.Now()
	}
	f.mu.Unlock()
	if later && n.Leader && f.client && f.path != "" {
		if err := f.saveShared(); err != nil {
			f.log.Warn("cannot save the record of the last restore", "err", err)
		}
	}
	if ok {
		return nil
	}
	if warn {
		forget := "restart this program"
		if f.path != "" {
			forget = "delete " + f.path + " and " + forget
		}
		f.log.Warn("ignoring a metadata node from before the last restore: stop it and move its directory away; "+
			"to undo the restore instead, or if this node was restored later with a wrong clock, "+forget, "node", name)
	}
	return grpcstatus.Error(codes.Unavailable, "the metadata node is from before the last restore")
}

// checkReply decides about a reply with the given header. A follower that was never restored states
// its lineage only when it is asked. A client that may not ask accepts such a node.
func (f *Filter) checkReply(ctx context.Context, conn *grpc.ClientConn, header metadata.MD) (err error) {
	n := sender(header)
	if n == nil {
		if f.Known() == nil {
			return f.unreadable
		}
		n, err = pb.NewMetaClient(conn).Node(context.WithValue(ctx, unfiltered{}, true), &pb.NodeRequest{TermOnly: true})
		if f.client && grpcstatus.Code(err) == codes.PermissionDenied {
			return nil
		} else if err != nil {
			return err
		}
	}
	return f.admit(n, strings.TrimPrefix(conn.Target(), "passthrough:///"))
}

// unfiltered is the context key of the filter's own calls.
type unfiltered struct{}

// DialOptions make rejected nodes look unreachable. They leave calls to a host's control service alone.
func (f *Filter) DialOptions() []grpc.DialOption {
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(f.call), grpc.WithChainStreamInterceptor(f.stream)}
}

func toNode(method string) bool {
	service, _, _ := strings.Cut(method[1:], "/")
	return service == pb.Meta_ServiceDesc.ServiceName || service == pb.Grantor_ServiceDesc.ServiceName
}

func (f *Filter) call(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, next grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	if !toNode(method) || ctx.Value(unfiltered{}) != nil || f.client && method == pb.Meta_Node_FullMethodName {
		return next(ctx, method, req, reply, conn, opts...)
	}
	if f.unreadable != nil {
		return f.unreadable
	}
	var header metadata.MD
	if err := next(ctx, method, req, reply, conn, append(slices.Clip(opts), grpc.Header(&header))...); err != nil {
		return err
	}
	return f.checkReply(ctx, conn, header)
}

func (f *Filter) stream(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, next grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	s, err := next(ctx, desc, conn, method, opts...)
	if err != nil || !toNode(method) {
		return s, err
	}
	return checkedStream{s, func(header metadata.MD) error { return f.checkReply(ctx, conn, header) }}, nil
}

// checkedStream checks every message, because a watch may be older than the news of a restore.
type checkedStream struct {
	grpc.ClientStream
	check func(metadata.MD) error
}

// RecvMsg implements grpc.ClientStream.
func (s checkedStream) RecvMsg(m any) error {
	if err := s.ClientStream.RecvMsg(m); err != nil {
		return err
	}
	header, err := s.Header()
	if err != nil {
		return err
	}
	return s.check(header)
}

// Serve is a server's interceptor, which rejects the calls that state an earlier lineage.
func (f *Filter) Serve(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	header, _ := metadata.FromIncomingContext(ctx)
	if n := sender(header); n != nil {
		n.Leader = false // the caller need not be a metadata node, so nothing is learned from it
		if err := f.admit(n, "their leader"); err != nil {
			return nil, err
		}
	}
	return next(ctx, req)
}
