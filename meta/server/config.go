package server

import (
	"cmp"
	"log/slog"
	"net"
	"os"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/meta/audit"
	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Peer is one node of the metadata cluster.
type Peer struct{ ID, RaftAddr, APIAddr string }

// Config configures one node. Peers names every node, this one too, and is the
// same on all of them when the cluster is first started.
type Config struct {
	ID           string
	Cluster      string // identity written into the directory and compared at every start; "": not compared
	ClusterFile  string // outside of Dir: remembers the cluster (clusterid.go); "": none
	Dir          string
	RaftListener net.Listener // closed by Close, also when New fails
	APIListener  net.Listener // the same
	Peers        []Peer
	Join         bool // begin with an empty directory and wait to be added; Peers is this node alone
	Placer       leader.Placer
	Audit        *audit.Log        // of requests; nil: none; its owner closes it
	Keys         *keyring.Ring     // of this node; nil: nobody is asked who he is
	Local        []net.Listener    // for programs of this machine (keyring.ListenLocal, ListenOperators); closed by Close
	Timeout      time.Duration     // heartbeat and election timeout; 0: 1 s
	Lease        time.Duration     // 0: 8 s; the same on every node, and only tests change it
	Fatal        func(error)       // called once when the node cannot go on, if set; Done is closed too
	Log          *slog.Logger      // nil: slog.Default
	Program      string            // the commit it was built from, for those who ask
	Work         func() []*pb.Work // for the same; may be nil

	MembersFile      string // outside Dir: remembers the members when Dir is lost; "": none
	MembersFromPeers bool   // Restore: the members are Peers, not those of the backup

	// For tests of this package.
	logs      func(raft.LogStore) raft.LogStore // wraps raft's log
	format    uint32                            // state.Format of an older or a newer program
	free      func(dir string) (uint64, error)  // free bytes of the file system
	clock     func() time.Time                  // the time of day
	boot      func() time.Duration              // CLOCK_BOOTTIME, as cluster time is measured by
	tick      time.Duration                     // of the watchdog
	audit     time.Duration                     // between audits
	auditEnds time.Duration                     // between notes of how far the files of requests go
	snapEvery uint64                            // entries between snapshots, and kept behind one
	reply     int                               // bytes of one answer
	part      int                               // and of one part, where there are parts
	streams   uint32                            // calls at once, per connection
	longReads int32                             // answers in parts at once
}

func (cfg *Config) check() error {
	if cfg.RaftListener == nil || cfg.APIListener == nil || cfg.Dir == "" || cfg.Placer == nil {
		return status.Errorf(status.Invalid, "a metadata node needs a directory, two listeners and a placer")
	}
	seen, me := map[string]bool{}, false
	for _, p := range cfg.Peers {
		if p.ID == "" || p.RaftAddr == "" || p.APIAddr == "" || seen[p.ID] {
			return status.Errorf(status.Invalid, "metadata peer %q needs an id of its own and two addresses", p.ID)
		}
		seen[p.ID] = true
		me = me || p.ID == cfg.ID
	}
	if cfg.Join && len(cfg.Peers) != 1 {
		return status.Errorf(status.Invalid, "metadata node %s waits to be added to a cluster: its only peer is itself", cfg.ID)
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
