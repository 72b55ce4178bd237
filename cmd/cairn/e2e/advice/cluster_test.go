// These tests create the conditions that `cairn status` reports, follow its advice, and require that the
// cluster recovers. Conditions that other end-to-end tests create anyway are covered there.

package advice_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// long marks a test as long and parallel.
func long(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
}

// start returns a cluster with one or three metadata nodes, and hosts without fencing agents.
func start(t *testing.T, metaNodes, hosts int, settings ...string) *testkit.Cluster {
	c := testkit.NewMachines(t)
	startMeta(c, metaNodes)
	for n := 1; n <= hosts; n++ {
		c.Start(configureHost(c, n, settings...))
	}
	return c
}

func startMeta(c *testkit.Cluster, nodes int) {
	if nodes > 1 {
		c.StartAll("meta", nodes)
		return
	}
	c.Configure("meta.toml", 1)
	edit(c, "meta-1", func(cfg machines.Config) { cfg["peer"] = cfg["peer"].([]map[string]any)[:1] })
	c.Start("meta-1")
}

func configureHost(c *testkit.Cluster, n int, settings ...string) (name string) {
	name = fmt.Sprint("host-", n)
	c.Configure("host.toml", n, settings...)
	edit(c, name, func(cfg machines.Config) {
		delete(cfg, "guard")
		cfg["store"].([]map[string]any)[0]["thin"] = true
	})
	return name
}

func configOf(c *testkit.Cluster, daemon string) string { return filepath.Join(c.Dir, daemon+".toml") }

func edit(c *testkit.Cluster, daemon string, change func(machines.Config)) {
	c.Must(machines.EditConfig(configOf(c, daemon), change))
}

// restartWith restarts a daemon with a changed setting. A nil value removes it.
func restartWith(c *testkit.Cluster, daemon, setting string, value any) {
	c.T.Helper()
	c.Stop(daemon, syscall.SIGTERM)
	edit(c, daemon, func(cfg machines.Config) {
		if cfg[setting] = value; value == nil {
			delete(cfg, setting)
		}
	})
	c.Start(daemon)
}

// restore restarts a metadata node from a backup, with the given hosts.
func restore(c *testkit.Cluster, backup, node string, hosts ...string) {
	daemons := append([]string{node}, hosts...)
	for _, name := range daemons {
		c.Stop(name, syscall.SIGKILL)
	}
	c.Must(os.RemoveAll(filepath.Join(c.Dir, node)))
	testkit.Tool(c.T, c.Program, "meta", "restore", backup, "--config", configOf(c, node))
	for _, name := range daemons {
		c.Start(name)
	}
}

// pattern is the byte that the volumes begin with.
const pattern = 7

// createVolume creates a volume with data, attached on host-1.
func createVolume(c *testkit.Cluster, name string, replicas int, flags ...string) (uri string) {
	c.T.Helper()
	c.OK(append([]string{"volume", "create", name, "--size", "8M", "--replicas", fmt.Sprint(replicas)}, flags...)...)
	return c.WriteTo(name, pattern)
}

// wantService requires that a volume has its data and accepts writes.
func wantService(c *testkit.Cluster, uri string) {
	c.T.Helper()
	testkit.Tool(c.T, "qemu-io", "-f", "raw", uri, "-c", fmt.Sprintf("read -P %d 0 64k", pattern), "-c", "write -P 200 1M 4k", "-c", "flush")
}

// moveAway renames a file or directory until back is called.
func moveAway(c *testkit.Cluster, path string) (back func()) {
	c.Must(os.Rename(path, path+".away"))
	return func() { c.Must(errors.Join(os.RemoveAll(path), os.Rename(path+".away", path))) }
}
