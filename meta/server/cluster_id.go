package server

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
	"uuid"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/status"
)

// This file protects against a missing or foreign metadata directory. A node records the cluster's
// id in two files, one inside its directory and one outside (Config.ClusterFile). The outer file
// shows that the node has been part of a cluster even if the directory is gone or not mounted;
// before state version 7 it is empty. If the files differ, the directory belongs to another
// cluster.

// ClusterFileName is the name of both files.
const ClusterFileName = "cluster-id"

const (
	noteClusterEvery = 200 * time.Millisecond // until the cluster has its id
	noteClusterAgain = 10 * time.Second       // after a failure
)

func newUUID() string { return uuid.NewV4().String() }

func readClusterFile(path string) (uuid string, exists bool, err error) {
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return "", false, nil
	}
	return strings.Trim(string(b), " \t\r\n\x00"), err == nil, err // a file system repair can leave zeros
}

// CheckDir refuses a directory of another cluster, and a missing directory from which a single node
// would start a new cluster in place of its old one. It writes nothing, so the directory can still
// be mounted or restored.
func CheckDir(cfg Config) error {
	want, existed, err := readClusterFile(cfg.ClusterFile)
	if err != nil || !existed {
		return err
	}
	_, err = os.Stat(filepath.Join(cfg.Dir, "node.json"))
	if errors.Is(err, fs.ErrNotExist) && len(cfg.Peers) == 1 && !cfg.Join {
		if _, err := os.Stat(cfg.MembersFile); err != nil { // if that file exists, there are added nodes to contact
			return cfg.metadataGone()
		}
	}
	found, _, err := readClusterFile(filepath.Join(cfg.Dir, ClusterFileName))
	if found != "" && want != "" && found != want {
		return status.Errorf(status.Conflict, "the metadata directory %s belongs to the cluster with id %s, and node %s to the one with id %s: put the node's own directory back; to run the other cluster on this machine instead, delete %s",
			cfg.Dir, found, cfg.ID, want, cfg.ClusterFile)
	}
	return err
}

func (cfg *Config) metadataGone() error {
	return status.Errorf(status.Corrupt, "node %s was part of a cluster, but %s holds no metadata and no other configured node has any: mount that directory, or restore a backup (`cairn meta restore`); to start a new, empty cluster instead, delete %s",
		cfg.ID, cfg.Dir, cfg.ClusterFile)
}

// mayBootstrap refuses to start a new cluster on a node that has been part of one.
func (cfg *Config) mayBootstrap() error {
	_, existed, err := readClusterFile(cfg.ClusterFile)
	if existed {
		return cfg.metadataGone()
	}
	return err
}

// checkBackupCluster refuses the backup of another cluster with the same name.
func (cfg *Config) checkBackupCluster(h BackupHeader) error {
	want, _, err := readClusterFile(cfg.ClusterFile)
	if h.ClusterUUID != "" && want != "" && h.ClusterUUID != want {
		return status.Errorf(status.Conflict, "the backup is of the cluster with id %s, and node %s belongs to the one with id %s: use a backup of that cluster; to run the backup's cluster on this machine instead, delete %s",
			h.ClusterUUID, cfg.ID, want, cfg.ClusterFile)
	}
	return err
}

// keepClusterFiles writes both files as soon as the cluster is initialized, and again when it has
// its id.
func (s *Server) keepClusterFiles() {
	for wait, ending := time.Duration(0), false; !ending; {
		ending = linux.Sleep(s.ctx, wait) != nil // check once more at shutdown, for a node that ran only briefly
		done, err := s.noteCluster()
		if wait = noteClusterEvery; err != nil {
			s.log.Warn("cannot record the cluster's id", "err", err)
			wait = noteClusterAgain
		} else if done {
			return
		}
	}
}

// noteCluster writes the outer file first, so that a crash in between never leaves two files that
// differ.
func (s *Server) noteCluster() (done bool, err error) {
	var name, uuid string
	if s.fsm.read(func(kv state.KV) { name, uuid = state.ClusterID(kv), state.ClusterUUID(kv) }) != nil || name == "" {
		return false, nil // the state is being restored, or no host has joined yet
	}
	for _, path := range []string{s.cfg.ClusterFile, s.dir.file(ClusterFileName)} {
		noted, exists, err := readClusterFile(path)
		if err != nil {
			return false, err
		}
		if path == "" || exists && (uuid == "" || uuid == noted) {
			continue
		}
		// The outer file's directory does not exist if the node keeps its keys inside its own
		// directory.
		if err := linux.Replace(path, []byte(uuid+"\n")); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return false, err
		}
	}
	return uuid != "", nil
}
