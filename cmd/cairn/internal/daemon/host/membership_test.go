package host

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metanode"
	"github.com/cairnstore/cairn/meta/server"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A cloned machine takes neither the name nor the store of a running host, even if it restarts
// while that host is down, until the administrator confirms a move.
func TestACloneTakesNothingFromARunningHost(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	disk, cloned := s.path("disk"), s.path("cloned")
	cfg := s.config("host-1", 1, disk)
	s.must(s.host(cfg).Close())
	s.copy(disk, cloned)
	s.copy(s.path("m1"), s.path("m3"))
	original := s.host(cfg)
	eventually(t, "the original sends heartbeats", func() bool {
		hs, err := s.admin.Host(t.Context(), "host-1")
		return err == nil && hs.Stores[0].Usage != nil
	})

	renamed := s.config("host-2", 2, cloned)
	clone := s.host(renamed)
	twin := s.config("host-1", 3, s.path("m3", "disk"))
	_, err := s.tryHost(twin)
	s.refused(err, status.Conflict, "host-1 was already running at "+cfg.Control)
	eventually(t, "the copy is refused", func() bool { return strings.Contains(s.problems("host-2"), "in use on host host-1 at the same time") })
	if hs, err := s.admin.Host(t.Context(), "host-1"); err != nil || hs.Host.DataAddr != cfg.Data || len(hs.Stores) != 1 {
		t.Fatalf("the original is now %v: %v", hs, err)
	}

	s.must(errors.Join(clone.Close(), original.Close()))
	nameMarker, storeMarker := filepath.Join(twin.Dir, "clone-of-host"), filepath.Join(renamed.Dir, "clone-of-"+s.probe(cloned).Label.ID.Short())
	_, err = s.tryHost(twin)
	s.refused(err, status.Conflict, nameMarker)
	clone = s.host(renamed)
	s.says(s.problems("host-2"), "this disk is a copy", storeMarker)

	s.must(errors.Join(clone.Close(), os.Remove(nameMarker), os.Remove(storeMarker)))
	s.must(s.host(twin).Close())
	s.host(renamed)
	eventually(t, "the store has moved", func() bool { return s.problems("host-2") == "" })
	eventually(t, "its new host sends heartbeats", func() bool {
		hs, err := s.admin.Host(t.Context(), "host-2")
		return err == nil && len(hs.Stores) == 1 && hs.Stores[0].Usage != nil
	})
	s.host(cfg)
	eventually(t, "the original is not called the copy", func() bool { return strings.Contains(s.problems("host-1"), "this host had the store first") })
}

func TestLiveness(t *testing.T) {
	for _, c := range []struct {
		name    string
		host    *pb.HostState
		watched time.Duration
		want    liveness
	}{
		{"heard before the watch", &pb.HostState{Up: true, LastSeenMs: 100}, 0, undecided},
		{"a last heartbeat that was under way", &pb.HostState{Up: true, LastSeenMs: 1500}, 2 * time.Second, undecided},
		{"heard during the watch", &pb.HostState{Up: true, LastSeenMs: 100}, 2 * time.Second, alive},
		{"restarted after it announced a stop", &pb.HostState{Up: true, Stopped: true, LastSeenMs: 100}, 0, undecided},
		{"one heartbeat is late", &pb.HostState{LastSeenMs: 3500}, 0, undecided},
		{"stopped", &pb.HostState{Stopped: true, LastSeenMs: 3500}, 0, gone},
		{"dead", &pb.HostState{LastSeenMs: 6000}, 0, gone},
		{"a new leader", &pb.HostState{LastSeenMs: -1}, time.Second, undecided},
		{"never heard by a new leader", &pb.HostState{LastSeenMs: -1}, goneAfter, gone},
		{"reported down by an earlier leader", &pb.HostState{LastSeenMs: -1, ToldUnixNs: 1}, 0, gone},
	} {
		if got := livenessOf(c.host, c.watched); got != c.want {
			t.Errorf("%s: %d, want %d", c.name, got, c.want)
		}
	}
}

func (s *site) backup() string {
	file := s.path("backup")
	s.must(backupops.MetaBackups((&admin.Session{Meta: s.admin, Say: s.t.Logf})).Backup(s.t.Context(), file, file, nil))
	return file
}

func (s *site) restore(file string) error {
	cfg := metanode.ServerConfig(s.meta)
	cfg.Log = slog.New(slog.DiscardHandler)
	_, err := server.Restore(cfg, file)
	return err
}

// Lost metadata can be replaced only by its own backup: not by a new cluster, and not by the
// directory or the backup of another cluster with the same name.
func TestLostMetadataStartsNoNewCluster(t *testing.T) {
	t.Parallel()
	s, other := newSite(t), newSite(t)
	other.host(other.config("host-1", 1, other.path("disk")))
	cfg := s.config("host-1", 1, s.path("disk"))
	h := s.host(cfg)
	uuid, _ := s.labelled(s.path("disk")), other.labelled(other.path("disk"))
	own, foreign := s.backup(), other.backup()
	s.must(h.Close())
	s.stopMeta()
	other.stopMeta()
	s.must(os.RemoveAll(s.meta.Dir))

	s.refused(s.startMeta(), status.Corrupt, "was part of a cluster", "meta restore")
	s.absent(s.meta.Dir)
	s.refused(s.restore(foreign), status.Conflict, uuid)
	s.absent(s.meta.Dir)
	s.copy(other.meta.Dir, s.meta.Dir)
	s.refused(s.startMeta(), status.Conflict, uuid)

	// With no trace of the old cluster on the node's machine, the hosts refuse the new cluster.
	s.must(errors.Join(os.RemoveAll(s.meta.Dir), os.RemoveAll(s.meta.IdentityDir())))
	s.must(s.startMeta())
	for range 2 { // the second time without disks.json, as an older version leaves the directory
		_, err := s.tryHost(cfg)
		s.refused(err, status.Conflict, "belongs to another cluster", "metadata nodes are empty")
		s.must(os.Remove(filepath.Join(cfg.Dir, "disks.json")))
	}
	s.stopMeta()

	s.must(os.RemoveAll(s.meta.Dir))
	s.must(s.restore(own))
	s.must(s.startMeta())
	if h = s.host(cfg); h.clusterUUID() != uuid || len(h.inUse.all()) != 1 {
		t.Errorf("after the restore the cluster's id is %q, not %s; %s", h.clusterUUID(), uuid, s.problems("host-1"))
	}
}

// The first node of a cluster that has grown lists only itself. Without its directory it may
// still start, and gets the metadata from the members that were added.
func TestTheFirstNodeOfAGrownClusterMayLoseItsDirectory(t *testing.T) {
	dir := t.TempDir()
	s := &site{t: t, meta: &config.MetaNode{ID: "meta-1", Dir: filepath.Join(dir, "meta"), Identity: dir, Peers: []config.Peer{{ID: "meta-1"}}}}
	s.must(os.WriteFile(filepath.Join(dir, "cluster-id"), []byte("id\n"), 0o600))
	s.refused(server.CheckDir(metanode.ServerConfig(s.meta)), status.Corrupt, "was part of a cluster")
	s.must(os.WriteFile(filepath.Join(dir, "members.json"), []byte("[]\n"), 0o600))
	s.must(server.CheckDir(metanode.ServerConfig(s.meta)))
}

// A backup from before state version 7 has no cluster id, so the restored cluster gets an id that
// differs from its hosts'. It still accepts their stores, including one that joined after the
// backup.
func TestAClusterWithANewIDKeepsItsStores(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	disk, later := s.path("disk"), s.path("later")
	h := s.host(s.config("host-1", 1, disk))
	uuid := s.labelled(disk)
	s.must(h.Close())
	cfg := s.config("host-1", 1, disk, later)
	inventory, err := cfg.Inventory()
	s.must(err)
	inventory.ClusterUUID = "earlier"
	s.must(errors.Join(inventory.Save(), mount.Create(mount.Config{Path: later, SizeBytes: 32 << 20, Thin: true, Cluster: cfg.Cluster}, ids.NewStoreID())))
	for i, path := range cfg.StorePaths() {
		st, err := mount.Open(mount.Config{Path: path, Thin: true, Boot: "earlier", Dir: cfg.Dir, Number: i + 1}, s.probe(path).Label.ID)
		s.must(err)
		s.must(errors.Join(st.SetClusterUUID("earlier"), st.Close()))
	}
	if h = s.host(cfg); len(h.inUse.all()) != 2 || s.labelled(disk) != uuid || s.labelled(later) != uuid {
		t.Errorf("the store has the id %s, not %s; %s", s.labelled(disk), uuid, s.problems("host-1"))
	}
}

// Garbage collection rejects replies from another cluster at the metadata addresses.
func TestGarbageCollectionRejectsForeignCluster(t *testing.T) {
	meta := sameCluster{newRegistry(t, 6), func() string { return "own" }}
	if _, err := meta.Query(t.Context(), &pb.QueryRequest{}); status.Of(err) != status.Conflict {
		t.Errorf("an answer without this cluster's id: %v", err)
	}
}
