package server

import (
	"cmp"
	"log/slog"
	"net"
	"os"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/meta/audit"
	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file defines and validates the configuration of a metadata node.

// Peer is one node of the metadata cluster.
type Peer struct{ ID, RaftAddr, APIAddr string }

// Config configures one node. Peers lists every node, including this one, and must be the same on
// all nodes when the cluster first starts.
type Config struct {
	ID           string
	Cluster      string // cluster name, stored in the directory and checked at every start; "": not checked
	ClusterFile  string // file outside Dir that records the cluster's id (cluster_id.go); "": none
	Dir          string
	RaftListener net.Listener // closed by Close, or by New if it fails
	APIListener  net.Listener // likewise
	Peers        []Peer
	Join         bool // start with an empty directory and wait to be added; Peers lists only this node
	Placer       leader.Placer
	Audit        *audit.Log        // audit log; may be nil; closed by the caller
	Keys         *keyring.Ring     // this node's keys; nil disables authentication
	Local        []net.Listener    // for local clients (keyring.ListenLocal, ListenOperators); closed by Close
	Search       []string          // further API addresses at which to look for members that have moved
	Version      string            // of this binary, as `cairn version` prints it
	Timeout      time.Duration     // heartbeat and election timeout; 0: 1 s
	Lease        time.Duration     // 0: 8 s; must be the same on every node; only tests change it
	Fatal        func(error)       // if set, called once when the node fails; Done is closed too
	Log          *slog.Logger      // nil: slog.Default
	RunsAsRoot   string            // why the node has not dropped the privileges of root, for status replies
	Program      string            // the build's commit, for status replies
	Work         func() []*pb.Work // work in progress, for status replies; may be nil

	Notifier pb.NotifierServer   // served at the API address; may be nil
	Describe func(*pb.NodeReply) // adds to status replies, without blocking; may be nil
	Retries  *retry.Set          // lists the faults that the node works around, for status replies; may be nil

	Tiebreaker bool // lead only while the other nodes cannot reach each other (tiebreaker.go)

	BackupDir        string // directory for automatic backups, whose parent must exist; "": none are made
	MembersFile      string // file outside Dir that records the members in case Dir is lost; "": none
	MembersFromPeers bool   // for Restore: take the members from Peers, not from the backup
	OnlyMember       bool   // for Restore: leave out the other members of the backup

	// For tests of this package.
	logs      func(raft.LogStore) raft.LogStore       // wraps raft's log
	vote      func(raft.StableStore) raft.StableStore // and its term and vote
	format    uint32                                  // state.Format of an older or newer binary
	free      func(dir string) (uint64, error)        // free bytes of the file system
	clock     func() time.Time                        // wall-clock time
	boot      func() time.Duration                    // CLOCK_BOOTTIME, which measures cluster time
	tick      time.Duration                           // watchdog interval
	audit     time.Duration                           // interval between state comparisons
	auditEnds time.Duration                           // interval between audit log checkpoints
	snapEvery uint64                                  // entries between snapshots, and entries kept before one
	reply     int                                     // maximum bytes of a reply
	part      int                                     // maximum bytes of one part of a streamed reply
	streams   uint32                                  // concurrent calls per connection
	longReads int                                     // concurrent streamed replies
}

func (cfg *Config) check() error {
	if cfg.RaftListener == nil || cfg.APIListener == nil || cfg.Dir == "" || cfg.Placer == nil {
		return status.Errorf(status.Invalid, "a metadata node needs a directory, two listeners and a placer")
	}
	seen, me := map[string]bool{}, false
	for _, p := range cfg.Peers {
		if p.ID == "" || p.RaftAddr == "" || p.APIAddr == "" || seen[p.ID] {
			return status.Errorf(status.Invalid, "metadata peer %q needs a unique id and two addresses", p.ID)
		}
		seen[p.ID] = true
		me = me || p.ID == cfg.ID
	}
	if cfg.Join && len(cfg.Peers) != 1 {
		return status.Errorf(status.Invalid, "metadata node %s is configured to join a cluster, so it must be its own only peer", cfg.ID)
	}
	if !me {
		return status.Errorf(status.Invalid, "metadata node %q is not among its own peers: add it to the list", cfg.ID)
	}
	cfg.Timeout = cmp.Or(cfg.Timeout, time.Second)
	cfg.Lease = cmp.Or(cfg.Lease, leader.LeaseLength)
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	cfg.format = cmp.Or(cfg.format, state.Format)
	if cfg.free == nil {
		cfg.free = freeBytes
	}
	if cfg.clock == nil {
		cfg.clock = time.Now
	}
	if cfg.boot == nil {
		cfg.boot = linux.SinceBoot
	}
	cfg.audit = cmp.Or(cfg.audit, auditEvery)
	cfg.auditEnds = cmp.Or(cfg.auditEnds, time.Hour)
	cfg.tick = cmp.Or(cfg.tick, 500*time.Millisecond)
	cfg.reply = cmp.Or(cfg.reply, maxReply)
	cfg.part = cmp.Or(cfg.part, partBytes)
	cfg.streams = cmp.Or(cfg.streams, maxStreams)
	cfg.longReads = cmp.Or(cfg.longReads, maxLongReads)
	return nil
}

func freeBytes(dir string) (uint64, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, &os.PathError{Op: "statfs", Path: dir, Err: err}
	}
	return st.Bavail * uint64(st.Bsize), nil
}
