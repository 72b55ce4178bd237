// This file offers child processes to rigs that run servers of their own.

package cluster

import (
	"os/exec"

	"github.com/cairnstore/cairn/chaos/rig/machines"
)

// Process is a child process, which is reaped in the background. Its methods are Pid, WaitReady,
// Exited, Wait, Signal, Kill and Stop.
type Process = machines.Process

// A Starter calls start, which starts a process, on a thread of its choice. The process inherits
// that thread's namespaces, and its Pdeathsig is tied to that thread.
type Starter = machines.Starter

// StartProcess starts cmd. The caller must not call cmd.Wait.
func StartProcess(cmd *exec.Cmd) (*Process, error) { return machines.StartProcess(cmd) }

// StartDaemon starts a cairn daemon, appends its output to the file log, and watches for its ready
// line. via may be nil.
func StartDaemon(cmd *exec.Cmd, log string, via Starter) (*Process, error) {
	return machines.StartDaemon(cmd, log, via)
}
