package server

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/restores"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file keeps nodes from before and after a restore apart. A restore forks the cluster's
// history. The nodes on both sides have the same ids, addresses and keys, and logs with overlapping
// indexes and terms, so raft cannot distinguish them. The lineage can:
//
//   - Each restored directory gets a random id.
//   - A majority of the directories restored from one backup starts the cluster and records their
//     ids as its founders (restore_start.go).
//   - Two nodes exchange raft messages only if they have a founder in common, or if neither was
//     ever restored. Nodes may record different majorities, but majorities always overlap.
//   - A node with an empty log adopts the lineage of the cluster that it joins.
//   - A node that meets the working cluster of a later restore stops permanently.
//   - Until then, the hosts and clients that know of that restore ignore it (meta/restores).
//
// A digest of the backup would not be enough, because one backup may be restored twice.

const (
	lineageFile    = "lineage.json"
	supersededFile = "superseded"
)

// lineage is the content of lineageFile. It is not part of the record, whose checksum
// older versions compute over the fields that they know.
type lineage struct {
	Restore   string   `json:"restore"`
	Directory uint64   `json:"directory,omitempty"`
	Founders  []uint64 `json:"founders,omitempty"`
	Started   int64    `json:"started_unix_ns,omitempty"`
	Former    []string `json:"former,omitempty"`        // API addresses at which the old cluster may still run
	After     int64    `json:"after_unix_ns,omitempty"` // until it starts: Started of the backup's lineage
}

// proto returns the lineage as it is sent to other nodes, or nil for a cluster that was never
// restored.
func (l *lineage) proto() *pb.Lineage {
	if l == nil {
		return nil
	}
	return &pb.Lineage{Restore: l.Restore, Directory: l.Directory, Founders: l.Founders, StartedUnixNs: l.Started}
}

// pending reports whether a directory was restored and has not joined a cluster yet.
func pending(l *pb.Lineage) bool { return l != nil && len(l.Founders) == 0 }

// related reports whether two nodes share one history.
func related(a, b *pb.Lineage) bool { return restores.Related(a, b) }

// stateLineage puts the lineage of a restored node into the header of its reply. A tenant, who may not
// ask for it, is also told that the node was never restored. All others learn a leader's progress.
func (s *Server) stateLineage(ctx context.Context) {
	r, leads := s.raft.Load(), s.leads()
	switch l, tenant := s.lineage.Load(), access.TenantOf(keyring.Caller(ctx)) != ""; {
	case leads && r != nil && !tenant:
		_ = grpc.SetHeader(ctx, restores.LeaderHeader(l.proto(), s.clusterUUID(), r.CommitIndex(), r.LastIndex())) // fails only if the caller has gone
	case l != nil || tenant:
		_ = grpc.SetHeader(ctx, restores.Header(l.proto(), leads))
	}
}

// clusterUUID returns the cluster's id, or "" if it has none yet or the state cannot be read.
func (s *Server) clusterUUID() (id string) {
	if known := s.uuid.Load(); known != nil {
		return *known
	}
	if err := s.fsm.read(func(kv state.KV) { id = state.ClusterUUID(kv) }); err != nil || id == "" {
		return ""
	}
	s.uuid.Store(new(id))
	return id
}

func (s *Server) lineageUnary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	defer s.stateLineage(ctx) // the node may become the leader during the call
	return next(ctx, req)
}

func (s *Server) lineageStream(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	s.stateLineage(stream.Context())
	return next(srv, stream)
}

func (d *nodeDir) saveLineage(l *lineage) error {
	b, err := json.MarshalIndent(l, "", "  ")
	if err != nil {
		return err
	}
	return linux.Replace(d.file(lineageFile), append(b, '\n'))
}

// loadLineage reads the directory's lineage, and refuses a directory that was superseded.
func (s *Server) loadLineage() error {
	if why, err := os.ReadFile(s.dir.file(supersededFile)); err == nil {
		return s.supersededError(string(why))
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	l, err := readLineage(s.dir.path)
	s.lineage.Store(l)
	return err
}

// readLineage returns nil for a directory that does not descend from a restore.
func readLineage(dir string) (*lineage, error) {
	path := filepath.Join(dir, lineageFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	l := &lineage{}
	if err := json.Unmarshal(b, l); err != nil {
		return nil, status.Errorf(status.Corrupt, "%s is corrupt (%w): "+resyncAdvice, path, err)
	}
	return l, nil
}

// startTime orders a new lineage after that of its backup, even if a clock is or was wrong. The margin
// is for the other nodes of that lineage, which each recorded their own time.
func (l *lineage) startTime(now time.Time) int64 {
	if now.UnixNano() <= l.After {
		return l.After + int64(time.Hour)
	}
	return now.UnixNano()
}

// adoptLineage makes this node part of a started lineage. It does nothing for nil.
func (s *Server) adoptLineage(of *pb.Lineage) error {
	if of == nil {
		return nil
	}
	if !related(s.lineage.Load().proto(), of) {
		if err := os.Rename(s.dir.file(salvagedFile), s.dir.file(supersededSalvage)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	l := &lineage{Restore: of.Restore, Founders: of.Founders, Started: of.StartedUnixNs}
	if err := s.dir.saveLineage(l); err != nil {
		return err
	}
	s.lineage.Store(l)
	return nil
}

// admitLineage decides whether to serve a raft connection from a node of the given lineage.
func (s *Server) admitLineage(theirs *pb.Lineage) error {
	if related(s.lineage.Load().proto(), theirs) {
		return nil
	}
	s.dir.mu.Lock() // one adoption at a time
	defer s.dir.mu.Unlock()
	own, r := s.lineage.Load().proto(), s.raft.Load()
	switch waits := s.dir.rec.JoinID != "" && !s.dir.rec.Added && r != nil && r.LastIndex() == 0; {
	case related(own, theirs):
		return nil
	case waits && own == nil:
		return s.adoptLineage(theirs)
	}
	return status.Errorf(status.Conflict, "the peer and metadata node %s do not come from the same restore of a backup", s.cfg.ID)
}

// supersedes reports whether another node is part of the working cluster of a later restore. A node
// without a leader does not count: it may be the leftover itself, whatever its timestamp.
func (s *Server) supersedes(r *pb.NodeReply) bool {
	return s.raft.Load() != nil && r.LeaderAddr != "" && r.Lineage.GetStartedUnixNs() > 0 && s.laterRestore(r)
}

// laterRestore reports whether another node comes from a later restore of this cluster, or from an
// unrelated one that has not started yet.
func (s *Server) laterRestore(r *pb.NodeReply) bool {
	own, started := s.lineage.Load().proto(), r.Lineage.GetStartedUnixNs()
	return r.Cluster == s.cfg.Cluster && r.Lineage != nil && !related(own, r.Lineage) && (started == 0 || started > own.GetStartedUnixNs())
}

// retire stops this node and prevents it from starting again, because it could form a second
// cluster with other leftover nodes.
func (s *Server) retire(by *pb.NodeReply) {
	why := fmt.Sprintf("node %s at %s was restored from a backup on %s", by.Name, by.Addr, time.Unix(0, by.Lineage.StartedUnixNs).UTC().Format(time.RFC3339))
	s.fail(errors.Join(s.supersededError(why), linux.Replace(s.dir.file(supersededFile), []byte(why))))
}

func (s *Server) supersededError(why string) error {
	return status.Errorf(status.Conflict, "the metadata in %s is from before a restore (%s): move the directory away and start this node, "+
		"which then resyncs from the others. To undo the restore instead, stop the restored nodes and delete %s", s.dir.path, why, s.dir.file(supersededFile))
}

// A node of a restored cluster begins each raft connection with its lineage:
//
//	greetingMark (1), length (2), pb.Lineage
//
// The mark is not a raft message type, so older versions close the connection.
const greetingMark = 0xc1

func writeGreeting(w io.Writer, l *pb.Lineage) error {
	b, err := proto.Marshal(l)
	if err != nil {
		return err
	}
	_, err = w.Write(append(binary.BigEndian.AppendUint16([]byte{greetingMark}, uint16(len(b))), b...))
	return err
}

// readGreeting reads the lineage that follows the mark.
func readGreeting(r io.Reader) (*pb.Lineage, error) {
	var size [2]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return nil, err
	}
	b := make([]byte, binary.BigEndian.Uint16(size[:]))
	if _, err := io.ReadFull(r, b); err != nil {
		return nil, err
	}
	l := &pb.Lineage{}
	return l, proto.Unmarshal(b, l)
}
