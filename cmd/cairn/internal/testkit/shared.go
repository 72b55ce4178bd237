package testkit

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
)

// pool holds the shared clusters of this test binary. There are at most as many as tests run at once.
var pool struct {
	flags []string // of `cairn up`; nil unless Main runs

	mu   sync.Mutex // guards idle
	idle []sharedCluster
}

type sharedCluster struct {
	dir string
	up  *machines.Process // nil if it could not be started
}

// Main runs the tests of a package that uses Shared. Call it from TestMain, with the flags of
// `cairn up` for the package's cluster.
func Main(m *testing.M, flags ...string) {
	pool.flags = append([]string{}, flags...)
	status := m.Run()
	for _, s := range pool.idle {
		if err := s.discard(); err != nil {
			fmt.Fprintln(os.Stderr, "cannot remove a shared cluster:", err)
			status = 1
		}
	}
	os.Exit(status)
}

// Shared lends the test a cluster that earlier tests of its package may have used. No other test uses
// it meanwhile, so the test may choose any name and assert on whole listings. Afterwards its volumes,
// VMs, networks, policies, repositories and tenants are removed. Events, tasks, IDs and the records
// of deleted VMs accumulate.
//
// The test must not inject a fault, add a user or change a cluster-wide setting. The cluster of a
// failed test is not used again.
func Shared(t *testing.T) *Cluster {
	t.Helper()
	if pool.flags == nil {
		t.Fatal("the package's TestMain must call testkit.Main")
	}
	c := At(t, Dir(t)) // for the test's own files
	s, err := takeShared()
	c.Must(err)
	c.Dir, c.up = s.dir, s.up
	t.Cleanup(c.giveBack)
	if c.up == nil {
		c.startUp(pool.flags)
	}
	return c
}

func takeShared() (s sharedCluster, err error) {
	pool.mu.Lock()
	defer pool.mu.Unlock()
	if len(pool.idle) > 0 {
		s, pool.idle = pool.idle[0], pool.idle[1:]
		return s, nil
	}
	parent, err := os.MkdirTemp("", "cairn-")
	return sharedCluster{dir: filepath.Join(parent, "c")}, err
}

func (c *Cluster) giveBack() {
	s := sharedCluster{c.Dir, c.up}
	if !c.T.Failed() {
		if err := removeObjects(c.Dir); err != nil {
			c.T.Error(err)
		}
	}
	if c.printLogsIfFailed(); c.T.Failed() {
		c.Must(s.discard())
		return
	}
	pool.mu.Lock()
	defer pool.mu.Unlock()
	pool.idle = append(pool.idle, s)
}

func (s sharedCluster) discard() (err error) {
	if s.up != nil {
		err = s.up.Stop(30 * time.Second)
	}
	return errors.Join(err, os.RemoveAll(filepath.Dir(s.dir)))
}
