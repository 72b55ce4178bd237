package server

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

// Nodes that have all lost their directories do not start a new cluster.
func TestLostDirectoriesDoNotBootstrapNewCluster(t *testing.T) {
	t.Parallel()
	outside := t.TempDir()
	file := func(i int) string { return filepath.Join(outside, fmt.Sprint(i)) }
	tr := newTrio(t, func(i int, c *Config) { c.ClusterFile = file(i) })
	must(t, tr.ctx(), tr.client(), &pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{ClusterId: "test"}}})
	for i, s := range tr.nodes {
		until(t, func() string {
			if uuid, _, err := readClusterFile(file(i)); uuid == "" {
				return fmt.Sprintf("%s has not noted the cluster's id: %v", s.cfg.ID, err)
			}
			return ""
		})
	}
	for i, s := range tr.nodes {
		tr.stop(i)
		if err := os.RemoveAll(s.cfg.Dir); err != nil {
			t.Fatal(err)
		}
	}
	for i := range tr.nodes {
		tr.start(i)
	}
	for _, s := range tr.nodes {
		until(t, func() string {
			if err := s.Err(); err == nil || !strings.Contains(err.Error(), "was part of a cluster") {
				return fmt.Sprintf("%s has not refused to start: %v", s.cfg.ID, err)
			}
			return ""
		})
	}
}

// A file system repair can leave a file of zeros, which names no cluster.
func TestZeroFilledClusterFileNamesNoOtherCluster(t *testing.T) {
	t.Parallel()
	cfg := Config{Dir: t.TempDir(), ClusterFile: filepath.Join(t.TempDir(), ClusterFileName)}
	inner, id := filepath.Join(cfg.Dir, ClusterFileName), []byte(newUUID()+"\n")
	for zeroed, intact := range map[string]string{inner: cfg.ClusterFile, cfg.ClusterFile: inner} {
		if err := errors.Join(os.WriteFile(zeroed, make([]byte, len(id)), 0o600), os.WriteFile(intact, id, 0o600), CheckDir(cfg)); err != nil {
			t.Errorf("%s: %v", zeroed, err)
		}
	}
}
