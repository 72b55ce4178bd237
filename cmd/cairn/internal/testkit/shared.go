package testkit

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
)

// pool holds the shared clusters of this test binary. There are at most as many as tests run at once.
var pool struct {
	flags []string // of `cairn up`; nil unless Main runs

	mu   sync.Mutex // guards idle
	idle []*cluster.Cluster
}

// Main runs the tests of a package that uses Shared. Call it from TestMain, with the flags of
// `cairn up` for the package's cluster.
func Main(m *testing.M, flags ...string) {
	pool.flags = append([]string{}, flags...)
	status := m.Run()
	for _, s := range pool.idle {
		if err := discard(s); err != nil {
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
	if idle := takeShared(); idle != nil {
		c.Dir, c.rig = idle.Dir(), idle
		t.Cleanup(c.giveBack)
		return c
	}
	parent, err := os.MkdirTemp("", "cairn-")
	c.Must(err)
	c.Dir = filepath.Join(parent, "c")
	c.rig = at(t, c.Dir, pool.flags).rig
	t.Cleanup(c.giveBack)
	c.Must(c.rig.Up(t.Context()))
	return c
}

// takeShared returns an idle cluster, or nil.
func takeShared() (idle *cluster.Cluster) {
	pool.mu.Lock()
	defer pool.mu.Unlock()
	if len(pool.idle) > 0 {
		idle, pool.idle = pool.idle[0], pool.idle[1:]
	}
	return idle
}

func (c *Cluster) giveBack() {
	if !c.T.Failed() {
		if err := removeObjects(c.Dir); err != nil {
			c.T.Error(err)
		}
	}
	if c.printLogsIfFailed(); c.T.Failed() {
		c.Must(discard(c.rig))
		return
	}
	pool.mu.Lock()
	defer pool.mu.Unlock()
	pool.idle = append(pool.idle, c.rig)
}

func discard(c *cluster.Cluster) (err error) {
	if up := c.Daemon("up"); up != nil {
		err = up.Process().Stop(30 * time.Second)
	}
	return errors.Join(err, c.Abort(), os.RemoveAll(filepath.Dir(c.Dir())))
}
