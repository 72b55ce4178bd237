package server

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

// editLog changes the log file of a stopped node.
func (st *site) editLog(i int, edit func(*raftboltdb.BoltStore) error) {
	st.t.Helper()
	bolt, err := raftboltdb.NewBoltStore(filepath.Join(st.dirs[i], "raft.db"))
	if err != nil {
		st.t.Fatal(err)
	}
	if err := errors.Join(edit(bolt), bolt.Close()); err != nil {
		st.t.Fatal(err)
	}
}

// endLogAt removes the entries after index from the log of a stopped node.
func (st *site) endLogAt(i int, index uint64) {
	st.t.Helper()
	st.editLog(i, func(bolt *raftboltdb.BoltStore) error { return bolt.DeleteRange(index+1, index+1000) })
}

// namesItsBackup requires that the only node refuses to start.
func (st *site) namesItsBackup() {
	st.t.Helper()
	s, err := New(st.config(0, listen(st.t, st.peers[0].RaftAddr), listen(st.t, st.peers[0].APIAddr)))
	if err == nil {
		st.nodes[0] = s
	}
	if err == nil || !strings.Contains(err.Error(), salvagedFile) {
		st.t.Fatalf("the node does not name its backup: %v", err)
	}
}

// restoreSalvaged restores the only node from what it has saved.
func (st *site) restoreSalvaged() {
	st.t.Helper()
	file := filepath.Join(st.t.TempDir(), "backup")
	if err := os.Rename(filepath.Join(st.dirs[0], salvagedFile), file); err != nil {
		st.t.Fatal(err)
	}
	st.restore(file, 0)
}

func TestMetadataSurvivesDamageToEveryLog(t *testing.T) {
	t.Parallel()
	for source, want := range map[string][]string{"state": {"v", "w"}, "snapshot": {"v"}} {
		t.Run(source, func(t *testing.T) {
			t.Parallel()
			check := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			st := newSite(t, 3, 3)
			must(t, st.ctx(), st.client(), create("v"))
			st.agree()
			check(st.nodes[0].raft.Load().Snapshot().Error())
			must(t, st.ctx(), st.client(), create("w"))
			st.agree()
			st.stopAll()
			ample := st.set
			st.set = func(i int, c *Config) { // a full disk is a likely cause of the damage
				ample(i, c)
				c.free = func(string) (uint64, error) { return freeReserve, nil }
			}
			for i, dir := range st.dirs {
				check(os.WriteFile(filepath.Join(dir, "raft.db"), bytes.Repeat([]byte{7}, 1<<16), 0o600))
				if source == "snapshot" {
					check(os.RemoveAll(filepath.Join(dir, "state")))
				}
				st.start(i)
			}
			until(t, func() string {
				for _, s := range st.nodes {
					if err := s.Err(); err != nil && strings.Contains(err.Error(), salvagedFile) {
						return ""
					}
				}
				return "no node has stopped and named its backup"
			})
			st.stopAll()
			file := filepath.Join(t.TempDir(), "backup")
			check(os.Rename(filepath.Join(st.dirs[0], salvagedFile), file))
			st.set = ample
			st.restore(file, 0, 1, 2)
			st.oneCluster(want...)
		})
	}
}

func TestOnlyNodeSavesItsStateFromADamagedLog(t *testing.T) {
	t.Parallel()
	st := newSite(t, 1, 1)
	must(t, st.ctx(), st.client(), create("v"))
	st.stopAll()
	if err := os.WriteFile(filepath.Join(st.dirs[0], "raft.db"), bytes.Repeat([]byte{7}, 1<<16), 0o600); err != nil {
		t.Fatal(err)
	}
	st.namesItsBackup()
	st.namesItsBackup() // systemd starts it again
	st.restoreSalvaged()
	st.oneCluster("v")
}

// The state is not synced, so a power cut can leave it behind the newest snapshot.
func TestOnlyNodeSavesASnapshotThatIsNewerThanItsState(t *testing.T) {
	t.Parallel()
	st := newSite(t, 1, 1)
	must(t, st.ctx(), st.client(), create("v"))
	st.stopAll()
	current, old := filepath.Join(st.dirs[0], "state"), filepath.Join(t.TempDir(), "state")
	if err := os.CopyFS(old, os.DirFS(current)); err != nil {
		t.Fatal(err)
	}
	st.start(0)
	must(t, st.ctx(), st.client(), create("w"))
	err := st.nodes[0].raft.Load().Snapshot().Error()
	st.stopAll()
	junk := bytes.Repeat([]byte{7}, 1<<16)
	if err := errors.Join(err, os.RemoveAll(current), os.Rename(old, current), os.WriteFile(filepath.Join(st.dirs[0], "raft.db"), junk, 0o600)); err != nil {
		t.Fatal(err)
	}
	st.namesItsBackup()
	st.restoreSalvaged()
	st.oneCluster("v", "w")
}

func TestOnlyNodeKeepsRefusingAShortenedLog(t *testing.T) {
	t.Parallel()
	st := newSite(t, 1, 1)
	before := st.nodes[0].applied()
	must(t, st.ctx(), st.client(), create("v"))
	st.stopAll()
	st.endLogAt(0, before)
	st.namesItsBackup()
	if err := os.WriteFile(filepath.Join(st.dirs[0], "state.opening"), nil, 0o600); err != nil { // the next start was killed
		t.Fatal(err)
	}
	st.namesItsBackup()
	st.restoreSalvaged()
	st.oneCluster("v")
}

// A snapshot does not show what was acknowledged after it.
func TestOnlyNodeRefusesASnapshotWithoutItsLog(t *testing.T) {
	t.Parallel()
	st := newSite(t, 1, 1)
	err := st.nodes[0].raft.Load().Snapshot().Error()
	must(t, st.ctx(), st.client(), create("v"))
	st.stopAll()
	if err := errors.Join(err, os.RemoveAll(filepath.Join(st.dirs[0], "state")), os.Truncate(filepath.Join(st.dirs[0], "raft.db"), 0)); err != nil {
		t.Fatal(err)
	}
	st.namesItsBackup()
	st.namesItsBackup()
}

// What a node saved before the cluster was restored from an older backup proves nothing about its new log.
func TestSalvagedFileOfAnEarlierLineageIsSetAside(t *testing.T) {
	t.Parallel()
	st := newSite(t, 3, 3)
	older := st.backup(true)
	must(t, st.ctx(), st.client(), create("v"))
	st.agree()
	st.stopAll()
	st.restore(older, 0, 1)
	st.oneCluster()
	if err := os.WriteFile(filepath.Join(st.dirs[2], "raft.db"), bytes.Repeat([]byte{7}, 1<<16), 0o600); err != nil {
		t.Fatal(err)
	}
	st.start(2)
	st.oneCluster()
	if _, err := os.Stat(filepath.Join(st.dirs[2], supersededSalvage)); err != nil || st.nodes[2].salvagedIndex() > 0 {
		t.Errorf("%s has entry %d: %v", salvagedFile, st.nodes[2].salvagedIndex(), err)
	}
}

// A node that is being added first learns of a cluster with one member.
func TestNodeThatNeverVotedIsNotBackedUpWithoutItsRecord(t *testing.T) {
	t.Parallel()
	st := newSite(t, 1, 1)
	st.stopAll()
	st.editLog(0, func(bolt *raftboltdb.BoltStore) error {
		return checksummedVote{bolt}.SetUint64([]byte("LastVoteTerm"), 0)
	})
	err := errors.Join(os.Remove(filepath.Join(st.dirs[0], "node.json")), BackupDirectory(st.dirs[0], &bytes.Buffer{}))
	if err == nil || !strings.Contains(err.Error(), "use another node's directory") {
		t.Fatalf("a backup of what may be part of the metadata: %v", err)
	}
}

func TestOnlyNodeIsBackedUpWithoutItsRecord(t *testing.T) {
	t.Parallel()
	st := newSite(t, 1, 1)
	must(t, st.ctx(), st.client(), create("v"))
	st.stopAll()
	var backup bytes.Buffer
	file := filepath.Join(t.TempDir(), "backup")
	if err := errors.Join(os.Truncate(filepath.Join(st.dirs[0], "node.json"), 0), BackupDirectory(st.dirs[0], &backup), os.WriteFile(file, backup.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	st.restore(file, 0)
	st.oneCluster("v")
}
