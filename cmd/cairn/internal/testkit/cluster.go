// Package testkit drives real cairn clusters for the end-to-end tests in cmd/cairn/e2e.
//
// A test gets a Cluster from Shared, unless it injects a fault or changes a cluster-wide setting.
// Then it uses Up, which runs `cairn up`, or NewMachines, whose daemons each have a configuration
// file. It runs commands with the cluster's methods, decodes their JSON with Decode, and waits with
// Until. Every helper fails the test on an error, and a failed test prints the end of the daemons'
// logs.
//
// The kit leaves processes to chaos/cluster. Helpers that only one subject needs stay with that
// subject's tests.
package testkit

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/cluster"
)

// A Cluster is a set of running daemons, as one test sees it.
type Cluster struct {
	T   *testing.T
	Dir string
	// Program is the cairn binary of the commands and daemons that start next.
	Program string
	// Ports maps the ports of the sample files, such as ":7100", to those of configured machines.
	Ports map[string]string
	// Address, if set, replaces the flags with which commands find the cluster.
	Address []string

	scratch string           // for the files of the test
	rig     *cluster.Cluster // runs the processes
}

// At returns the local cluster in dir, without starting it.
func At(t *testing.T, dir string) *Cluster {
	t.Helper()
	return at(t, dir, nil)
}

// at returns the local cluster in dir, with the flags for `cairn up`.
func at(t *testing.T, dir string, flags []string) *Cluster {
	t.Helper()
	c := &Cluster{T: t, Dir: dir, Program: Binary(t), scratch: filepath.Dir(dir)}
	var err error
	c.rig, err = cluster.New(cluster.Config{Bin: c.Program, Dir: dir, Args: flags, Verbatim: true, UpTimeout: upTimeout})
	c.Must(err)
	return c
}

// address appends the flags with which a command finds the cluster.
func (c *Cluster) address(args []string) []string {
	if c.Address != nil {
		return slices.Concat(args, c.Address)
	}
	if c.Ports != nil {
		return slices.Concat(args, []string{"--meta", c.MetaAddrs()})
	}
	return slices.Concat(args, []string{"--dir", c.Dir})
}

// Cairn runs a command, which may fail.
func (c *Cluster) Cairn(args ...string) Result {
	c.T.Helper()
	env := os.Environ()
	if c.Ports != nil { // commands remember a restore there; a value that the test has set comes later, and wins
		env = slices.Insert(env, 0, "XDG_CONFIG_HOME="+c.Beside("config"))
	}
	return runIn(c.T, env, c.Program, c.address(args)...)
}

// OK runs a command that must succeed, and returns its output.
func (c *Cluster) OK(args ...string) string {
	c.T.Helper()
	r := c.Cairn(args...)
	if r.Status != ExitOK {
		c.T.Fatalf("cairn %v: status %d: %s", args, r.Status, r.Err)
	}
	return r.Out
}

// Refuses runs a command that must fail with a one-line error that contains says.
func (c *Cluster) Refuses(says string, args ...string) {
	c.T.Helper()
	if r := c.Cairn(args...); r.Status != ExitFailed && r.Status != ExitUsage || !strings.Contains(r.Err, says) || strings.Contains(r.Err, "\n") {
		c.T.Fatalf("cairn %v: status %d, %q: want one sentence saying %q", args, r.Status, r.Err, says)
	}
}

// Fails runs a command that must exit with ExitFailed and an error that contains says.
func (c *Cluster) Fails(says string, args ...string) {
	c.T.Helper()
	if r := c.Cairn(args...); r.Status != ExitFailed || !strings.Contains(r.Err, says) {
		c.T.Fatalf("cairn %v: status %d, %q: want %d saying %q", args, r.Status, r.Err, ExitFailed, says)
	}
}

// StartCommand starts a command in the background.
func (c *Cluster) StartCommand(args ...string) *exec.Cmd {
	c.T.Helper()
	cmd := exec.Command(c.Program, c.address(args)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	c.Must(cmd.Start())
	return cmd
}

// KillCommand sends SIGKILL to a command from StartCommand, which must still be running.
func (c *Cluster) KillCommand(cmd *exec.Cmd) {
	c.T.Helper()
	c.Must(cmd.Process.Kill())
	if err := cmd.Wait(); err == nil {
		c.T.Fatalf("%v was done before it was killed", cmd.Args)
	}
}

// Must fails the test on an error.
func (c *Cluster) Must(err error) {
	c.T.Helper()
	if err != nil {
		c.T.Fatal(err)
	}
}

// Beside returns a path for a file of the test, outside the cluster's directory.
func (c *Cluster) Beside(name string) string { return filepath.Join(c.scratch, name) }

// Pid returns the process ID of a daemon such as "host-1", or with "up" that of `cairn up`.
func (c *Cluster) Pid(name string) int {
	c.T.Helper()
	if name == "up" {
		return c.up().Pid()
	}
	pid, err := c.rig.Pid(name)
	c.Must(err)
	return pid
}

// Signal sends sig to the named daemons.
func (c *Cluster) Signal(sig syscall.Signal, names ...string) {
	c.T.Helper()
	c.Must(c.rig.Signal(sig, names...))
}
