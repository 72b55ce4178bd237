package cluster_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// Two of a chunk's three hosts never return. No writer can exclude them: one volume is detached, and
// the other's writes need two replicas.
func TestLastReplicasAreRebuiltWithoutACommand(t *testing.T) {
	t.Parallel()
	const setting = `replace_after = "2s"`
	m := testkit.NewMachines(t)
	m.StartAll("meta", 3)
	m.StartAll("host", 5, setting)
	m.OK("host", "drain", "host-4")
	m.OK("host", "drain", "host-5")
	volumes, uris := []string{"attached", "detached"}, map[string]string{}
	for _, v := range volumes {
		m.OK("volume", "create", v, "--size", "128M", "--replicas", "3")
		uris[v] = m.OK("volume", "attach", v, "--host", "host-1")
		testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write -P 7 63M 2M", "-c", "flush", uris[v])
	}
	m.OK("volume", "detach", "detached", "--force")
	m.Stop("host-2", syscall.SIGKILL)
	m.Stop("host-3", syscall.SIGKILL)
	m.OK("host", "resume", "host-4")
	m.OK("host", "resume", "host-5")
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write -P 8 0 4k", "-c", "flush", uris["attached"])
	for _, v := range volumes {
		testkit.Until(t, v+" has three replicas again", func() bool {
			ms := testkit.Decode[health.Volume](t, m.OK("volume", "show", v, "-o", "json")).Members
			return len(ms) == 3 && !slices.ContainsFunc(ms, func(x health.Member) bool { return x.Host == "host-2" || x.Host == "host-3" || !x.InSync })
		})
	}
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "read -P 7 63M 2M", m.OK("volume", "attach", "detached", "--host", "host-4"))
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "read -P 7 63M 2M", "-c", "read -P 8 0 4k", m.OK("volume", "attach", "attached", "--host", "host-5", "--hand-over", "--force"))
}

// Two of three metadata nodes lose their disks, and there is no backup.
func TestQuorumIsRebuiltFromOneDirectory(t *testing.T) {
	t.Parallel()
	c := testkit.NewMachines(t)
	c.StartAll("meta", 3)
	c.StartAll("host", 1)
	c.Stop("meta-3", syscall.SIGKILL) // so that meta-1 has every command
	c.OK("volume", "create", "v", "--size", "64M", "--replicas", "1")
	c.WriteTo("v", 7)
	for _, name := range []string{"meta-2", "meta-1", "host-1"} {
		c.Stop(name, syscall.SIGKILL)
	}
	backup, dir := c.Beside("last.meta"), filepath.Join(c.Dir, "meta-1")
	testkit.Tool(t, c.Program, "meta", "backup", backup, "--from-node", dir)
	c.Must(os.RemoveAll(dir))
	config, err := os.ReadFile(dir + ".toml")
	c.Must(err)
	const peer = "\n[[peer]]"
	c.Must(os.WriteFile(dir+".toml", []byte(strings.Join(strings.Split(string(config), peer)[:2], peer)), 0o600))
	testkit.Tool(t, c.Program, "meta", "restore", backup, "--config", dir+".toml", "--members-from-config")
	c.Start("meta-1")
	c.Start("host-1")
	c.OK("volume", "trust", "--all")
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "read -P 7 0 64k", c.OK("volume", "attach", "v"))
}
