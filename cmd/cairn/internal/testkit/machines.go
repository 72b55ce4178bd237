package testkit

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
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
	c.Ports = map[string]string{}
	ports, err := local.FreePorts(8)
	c.Must(errors.Join(err, os.MkdirAll(filepath.Join(c.Dir, "log"), 0o700)))
	for i, p := range []string{":7100", ":7101", ":7102", ":7103", ":7110", ":7111", ":7112", ":7113"} {
		c.Ports[p] = ports[i][strings.LastIndex(ports[i], ":"):]
	}
	t.Cleanup(c.end)
	return c
}

// Daemon returns a daemon such as "meta-1", "host-1" or "guard-1", set up for its next start with more
// environment variables.
func (c *Cluster) Daemon(name string, env ...string) *cluster.Daemon {
	d := c.rig.Daemon(name)
	if d == nil {
		d = c.rig.Add(&cluster.Daemon{Name: name, Config: filepath.Join(c.Dir, strings.Replace(name, "guard", "host", 1)+".toml")})
	}
	d.Program, d.Env = c.Program, append(os.Environ(), env...)
	return d
}

// Start runs a daemon with more environment variables, and waits until it is ready.
func (c *Cluster) Start(name string, env ...string) {
	c.T.Helper()
	d := c.Daemon(name, env...)
	c.Must(d.Start())
	c.Must(d.WaitReady(c.T.Context()))
}

// StartAll configures the daemons 1 to count of kind "meta" or "host" with extra lines, starts them
// together, and waits until they are ready.
func (c *Cluster) StartAll(kind string, count int, more ...string) {
	c.T.Helper()
	var all cluster.Daemons
	for n := 1; n <= count; n++ {
		c.Configure(kind+".toml", n, more...)
		all = append(all, c.Daemon(fmt.Sprint(kind, "-", n)))
	}
	c.Must(all.Start(c.T.Context()))
}

// HasRun reports whether a daemon was ever started.
func (c *Cluster) HasRun(name string) bool { return c.rig.Daemon(name) != nil }

// Stop ends a daemon, if it runs. Unless sig is SIGKILL, the daemon must exit cleanly.
func (c *Cluster) Stop(name string, sig syscall.Signal) {
	c.T.Helper()
	if d := c.rig.Daemon(name); d != nil {
		if err := d.Stop(sig); err != nil {
			c.T.Error(err)
		}
	}
}

// MetaAddrs returns the value of --meta for configured machines.
func (c *Cluster) MetaAddrs() string {
	return fmt.Sprintf("127.0.0.1%[1]s,127.0.0.2%[1]s,127.0.0.3%[1]s", c.Ports[":7100"])
}
