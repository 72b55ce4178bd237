package testkit

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
)

// NewMachines returns a cluster without daemons, to be set up with Configure and Start. The address
// 10.0.0.N of the sample files becomes 127.0.0.N, and each daemon has its own directory.
func NewMachines(t *testing.T) *Cluster {
	t.Helper()
	c := At(t, Dir(t))
	c.Ports, c.daemons = map[string]string{}, map[string]*cluster.Daemon{}
	ports, err := local.FreePorts(8)
	c.Must(errors.Join(err, os.MkdirAll(filepath.Join(c.Dir, "log"), 0o700)))
	for i, p := range []string{":7100", ":7101", ":7102", ":7103", ":7110", ":7111", ":7112", ":7113"} {
		c.Ports[p] = ports[i][strings.LastIndex(ports[i], ":"):]
	}
	t.Cleanup(func() {
		c.printLogsIfFailed()
		c.Must(c.allDaemons().Stop(syscall.SIGKILL))
	})
	return c
}

func (c *Cluster) allDaemons() (all cluster.Daemons) {
	for _, name := range slices.Sorted(maps.Keys(c.daemons)) {
		all = append(all, c.daemons[name])
	}
	return all
}

// prepare returns the named daemon, set up for its next start.
func (c *Cluster) prepare(name string, env []string) *cluster.Daemon {
	d := c.daemons[name]
	if d == nil {
		kind, _, _ := strings.Cut(name, "-")
		d = &cluster.Daemon{Name: name, Kind: kind, Log: c.logFile(name), Config: filepath.Join(c.Dir, strings.Replace(name, "guard", "host", 1)+".toml")}
		c.daemons[name] = d
	}
	d.Program, d.Env = c.Program, append(os.Environ(), env...)
	return d
}

// Start runs a daemon such as "meta-1", "host-1" or "guard-1" with more environment variables, and
// waits until it is ready.
func (c *Cluster) Start(name string, env ...string) {
	c.T.Helper()
	c.Must(cluster.Daemons{c.prepare(name, env)}.Start(c.T.Context()))
}

// StartAll configures the daemons 1 to count of kind "meta" or "host" with extra lines, starts them
// together, and waits until they are ready.
func (c *Cluster) StartAll(kind string, count int, more ...string) {
	c.T.Helper()
	var all cluster.Daemons
	for n := 1; n <= count; n++ {
		c.Configure(kind+".toml", n, more...)
		all = append(all, c.prepare(fmt.Sprint(kind, "-", n), nil))
	}
	c.Must(all.Start(c.T.Context()))
}

// HasRun reports whether a daemon was ever started.
func (c *Cluster) HasRun(name string) bool { return c.daemons[name] != nil }

// Stop ends a daemon, if it runs. Unless sig is SIGKILL, the daemon must exit cleanly.
func (c *Cluster) Stop(name string, sig syscall.Signal) {
	c.T.Helper()
	if d := c.daemons[name]; d != nil {
		if err := d.Stop(sig); err != nil {
			c.T.Error(err)
		}
	}
}

// MetaAddrs returns the value of --meta for configured machines.
func (c *Cluster) MetaAddrs() string {
	return fmt.Sprintf("127.0.0.1%[1]s,127.0.0.2%[1]s,127.0.0.3%[1]s", c.Ports[":7100"])
}
