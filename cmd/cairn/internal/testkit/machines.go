package testkit

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
)

// NewMachines returns a cluster without daemons, to be set up with Configure and Start. The address
// 10.0.0.N of the sample files becomes 127.0.0.N, and each daemon has its own directory.
func NewMachines(t *testing.T) *Cluster {
	t.Helper()
	c := At(t, Dir(t))
	c.Ports, c.daemons = map[string]string{}, map[string]*exec.Cmd{}
	ports, err := local.FreePorts(8)
	c.Must(errors.Join(err, os.MkdirAll(filepath.Join(c.Dir, "log"), 0o700)))
	for i, p := range []string{":7100", ":7101", ":7102", ":7103", ":7110", ":7111", ":7112", ":7113"} {
		c.Ports[p] = ports[i][strings.LastIndex(ports[i], ":"):]
	}
	t.Cleanup(func() {
		for name := range c.daemons {
			c.Stop(name, syscall.SIGKILL)
		}
		c.printLogsIfFailed()
	})
	return c
}

// Start runs a daemon such as "meta-1", "host-1" or "guard-1" with more environment variables, and
// waits until it is ready.
func (c *Cluster) Start(name string, env ...string) {
	c.T.Helper()
	kind, _, _ := strings.Cut(name, "-")
	cmd := exec.Command(c.Program, kind, "run", "--config", filepath.Join(c.Dir, strings.Replace(name, "guard", "host", 1)+".toml"))
	cmd.Env, cmd.SysProcAttr = append(os.Environ(), env...), &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := cmd.StdoutPipe()
	c.Must(err)
	log, err := os.OpenFile(c.logFile(name), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	c.Must(err)
	cmd.Stderr = log
	c.Must(errors.Join(cmd.Start(), log.Close()))
	c.daemons[name] = cmd
	if line, err := bufio.NewReader(out).ReadString('\n'); line != "ready\n" {
		c.T.Fatalf("%s: %q %v", name, line, err)
	}
}

// HasRun reports whether a daemon was ever started.
func (c *Cluster) HasRun(name string) bool { return c.daemons[name] != nil }

// Stop ends a daemon, if it runs. After SIGTERM it must exit cleanly.
func (c *Cluster) Stop(name string, sig syscall.Signal) {
	c.T.Helper()
	cmd := c.daemons[name]
	if cmd == nil || cmd.ProcessState != nil {
		return
	}
	if err := cmd.Process.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		c.T.Errorf("%s: %v", name, err)
	}
	if err := cmd.Wait(); err != nil && sig == syscall.SIGTERM {
		c.T.Errorf("%s did not exit cleanly: %v", name, err)
	}
}

// MetaAddrs returns the value of --meta for configured machines.
func (c *Cluster) MetaAddrs() string {
	return fmt.Sprintf("127.0.0.1%[1]s,127.0.0.2%[1]s,127.0.0.3%[1]s", c.Ports[":7100"])
}
