package server

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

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
	for range 2 { // systemd starts it again
		_, err := New(st.config(0, listen(t, st.peers[0].RaftAddr), listen(t, st.peers[0].APIAddr)))
		if err == nil || !strings.Contains(err.Error(), salvagedFile) {
			t.Fatalf("the node does not name its backup: %v", err)
		}
	}
	file := filepath.Join(t.TempDir(), "backup")
	if err := os.Rename(filepath.Join(st.dirs[0], salvagedFile), file); err != nil {
		t.Fatal(err)
	}
	st.restore(file, 0)
	st.oneCluster("v")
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
