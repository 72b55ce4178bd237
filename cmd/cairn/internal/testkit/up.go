package testkit

import (
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
)

// upTimeout only catches a `cairn up` that hangs, also on an emulated machine.
const upTimeout = 2 * time.Minute

// Up runs `cairn up` with flags in dir, and waits until the cluster is ready.
func Up(t *testing.T, dir string, flags ...string) *Cluster {
	t.Helper()
	c := at(t, dir, flags)
	t.Cleanup(c.end)
	c.Must(c.rig.Up(t.Context()))
	holdPorts(t, dir)
	return c
}

// end kills the cluster's processes, after printing their logs if the test has failed.
func (c *Cluster) end() {
	c.printLogsIfFailed()
	c.Must(c.rig.Abort())
}

func (c *Cluster) up() *cluster.Process { return c.rig.Daemon("up").Process() }

// Kill sends SIGKILL to `cairn up`, unless it has ended.
func (c *Cluster) Kill() { c.Must(c.up().Kill()) }

// Interrupt sends SIGINT to `cairn up`, as Ctrl-C does, and requires a clean exit.
func (c *Cluster) Interrupt() {
	c.T.Helper()
	c.Must(c.up().Signal(syscall.SIGINT))
	if err := c.Wait(); err != nil {
		c.T.Fatalf("after Ctrl-C cairn up ended with %v", err)
	}
}

// Wait waits for `cairn up` to exit.
func (c *Cluster) Wait() error { return c.up().Wait() }
