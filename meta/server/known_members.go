package server

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file remembers the cluster's members outside of raft. While raft has no configuration, a
// node uses the last members that it learned from its peers, its record, or Config.MembersFile,
// which outlives the directory. The configured peers are the last resort: they are the cluster's
// original nodes, and a node that relied on them after losing its directory could start a second
// cluster.

// knownMembers returns the last known members, or none for a node that waits to be added.
func (s *Server) knownMembers() []Peer {
	if known := s.known.Load(); known != nil {
		return *known
	}
	if s.id != s.cfg.ID {
		return nil
	}
	return s.cfg.Peers
}

// RecordedAPIs returns the members' API addresses from a node's directory, which may be in use. It
// returns none if the record cannot be read.
func RecordedAPIs(dir string) []string {
	var rec record
	if b, err := os.ReadFile((&nodeDir{path: dir}).file("node.json")); err != nil || json.Unmarshal(b, &rec) != nil {
		return nil
	}
	return apiAddrs(rec.Members)
}

// loadMembers initializes the known members at startup.
func (s *Server) loadMembers() error {
	members := s.dir.rec.Members
	if len(members) == 0 && !s.dir.rec.Joined && s.cfg.MembersFile != "" {
		b, err := os.ReadFile(s.cfg.MembersFile)
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := json.Unmarshal(b, &members); err != nil {
			return status.Errorf(status.Corrupt, "%s is corrupt (%w): list the cluster's current nodes as [[peer]], then delete that file", s.cfg.MembersFile, err)
		}
	}
	if len(members) > 0 {
		s.known.Store(&members)
	}
	return nil
}

// learnMembers adopts the members reported by the running node with the longest log. It reports
// whether they changed. A node that does not name itself is being added, and may name an earlier set.
func (s *Server) learnMembers(replies []*pb.NodeReply) (changed bool, err error) {
	var best *pb.NodeReply
	for _, r := range newestLineage(replies) {
		named := slices.ContainsFunc(r.Members, func(m *pb.NodeReply) bool { return m.Id == r.Id })
		if runsRaft(r) && named && r.LastIndex > max(1, best.GetLastIndex()) {
			best = r
		}
	}
	if best == nil {
		return false, nil
	}
	var members []Peer
	for _, m := range best.Members {
		members = append(members, Peer{ID: m.Id, RaftAddr: m.RaftAddr, APIAddr: m.Addr})
	}
	if slices.Equal(idsOf(members), idsOf(s.knownMembers())) {
		if !slices.Contains(idsOf(members), s.id) && slices.ContainsFunc(replies, (*pb.NodeReply).GetLeader) {
			return false, status.Errorf(status.Conflict, "the directory %s is empty and %s is not a member of the cluster, whose nodes are %s: set `join = true` and remove the [[peer]] list, start the node and run `cairn meta add`", s.dir.path, s.id, strings.Join(idsOf(members), ", "))
		}
		return false, nil
	}
	s.known.Store(&members)
	return true, nil
}

// newestLineage returns the replies of the nodes that belong to the latest restore.
func newestLineage(replies []*pb.NodeReply) []*pb.NodeReply {
	var newest *pb.Lineage
	for _, r := range replies {
		if r.GetLineage().GetStartedUnixNs() > newest.GetStartedUnixNs() {
			newest = r.Lineage
		}
	}
	return slices.DeleteFunc(slices.Clone(replies), func(r *pb.NodeReply) bool { return r == nil || !related(newest, r.Lineage) })
}

// runsRaft reports whether the node that sent a reply participates in its cluster.
func runsRaft(r *pb.NodeReply) bool {
	return r.State != phaseNew && r.State != phaseStarting && r.State != phaseRestored && r.State != stateStalled
}

// checkNewCluster refuses to bootstrap a cluster where one with different members has run.
func (s *Server) checkNewCluster() error {
	if known := s.knownMembers(); !slices.Equal(idsOf(known), idsOf(s.cfg.Peers)) {
		return status.Errorf(status.Conflict, "metadata node %s belonged to a cluster of %s, and none of them has any metadata: restore a backup (`cairn meta restore`), or delete %s to start a new cluster", s.cfg.ID, strings.Join(namesOf(known), ", "), s.cfg.MembersFile)
	}
	return nil
}

// membersFile caches the contents of Config.MembersFile.
type membersFile struct {
	mu      sync.Mutex // guards saved, and the file
	saved   []Peer
	current bool // saved is valid
}

// saveMembers brings Config.MembersFile up to date. The file exists only while the members
// differ from the configured peers. A node that is catching up leaves it alone.
func (s *Server) saveMembers() error {
	f := &s.membersFile
	f.mu.Lock()
	defer f.mu.Unlock()
	members := s.members()
	if s.cfg.MembersFile == "" || len(members) == 0 || s.dir.record().NeedIndex > 0 || f.current && slices.Equal(members, f.saved) {
		return nil
	}
	b, err := json.MarshalIndent(members, "", "  ")
	switch {
	case err != nil:
	case slices.Equal(idsOf(members), idsOf(s.cfg.Peers)):
		if err = os.Remove(s.cfg.MembersFile); errors.Is(err, fs.ErrNotExist) {
			err = nil
		}
	default:
		err = linux.Replace(s.cfg.MembersFile, append(b, '\n'))
	}
	f.saved, f.current = members, err == nil
	return err
}

// idsOf returns the sorted raft ids of nodes.
func idsOf(peers []Peer) (ids []string) {
	for _, p := range peers {
		ids = append(ids, p.ID)
	}
	slices.Sort(ids)
	return ids
}

// namesOf returns the sorted names of nodes.
func namesOf(peers []Peer) (names []string) {
	for _, p := range peers {
		names = append(names, nameOf(p.ID))
	}
	slices.Sort(names)
	return names
}

func apiAddrs(peers []Peer) (addrs []string) {
	for _, p := range peers {
		addrs = append(addrs, p.APIAddr)
	}
	return addrs
}
