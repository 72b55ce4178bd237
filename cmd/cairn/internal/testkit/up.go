package testkit

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
)

// Up runs `cairn up` with flags in dir, and waits until the cluster is ready.
func Up(t *testing.T, dir string, flags ...string) *Cluster {
	t.Helper()
	c := At(t, dir)
	t.Cleanup(func() {
		c.Kill()
		c.printLogsIfFailed()
	})
	c.startUp(flags)
	holdPorts(t, dir)
	return c
}

// upOutput returns the file with the output of `cairn up`, which refuses foreign files in c.Dir.
func (c *Cluster) upOutput() string { return c.Dir + ".out" }

func (c *Cluster) startUp(flags []string) {
	c.T.Helper()
	c.Must(os.MkdirAll(filepath.Dir(c.Dir), 0o700))
	cmd := exec.Command(c.Program, c.address(append([]string{"up"}, flags...))...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	var err error
	c.up, err = machines.StartDaemon(cmd, c.upOutput(), nil)
	c.Must(err)
	c.Must(c.up.WaitReady(c.T.Context(), 2*time.Minute))
}

// Kill sends SIGKILL to `cairn up`, unless it has ended.
func (c *Cluster) Kill() {
	if c.up == nil {
		return
	}
	if err := c.up.Kill(); err != nil {
		c.T.Error(err)
	}
}

// Interrupt sends SIGINT to `cairn up`, as Ctrl-C does, and requires a clean exit.
func (c *Cluster) Interrupt() {
	c.T.Helper()
	c.Must(c.up.Signal(syscall.SIGINT))
	if err := c.Wait(); err != nil {
		c.T.Fatalf("after Ctrl-C cairn up ended with %v", err)
	}
}

// Wait waits for `cairn up` to exit.
func (c *Cluster) Wait() error { return c.up.Wait() }
