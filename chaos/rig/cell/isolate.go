// This file re-executes the program in private network and mount namespaces only.

package cell

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"

	"github.com/cairnstore/cairn/proto/status"
)

// isolatedEnv tells a process that it runs isolated.
const isolatedEnv = "CAIRN_OUTAGE_ISOLATED"

// Isolate re-executes this program in private network and mount namespaces, so that dropping
// packets and changing the boot ID affect no other process. The namespaces end with the process.
// Unlike a cell, they share the machine's process IDs and /run.
//
// Only the isolated process gets done = false; otherwise code is the status to exit with. Isolate
// needs root.
func Isolate() (done bool, code int, err error) {
	if os.Getenv(isolatedEnv) != "" {
		return false, 0, setUpNamespaces()
	}
	if os.Geteuid() != 0 {
		return true, 1, status.Errorf(status.Invalid, "this benchmark needs a private network namespace; run it as root")
	}
	cmd := self(isolatedEnv + "=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGTERM}
	// Ctrl-C also reaches the child, which shuts down cleanly. Wait for it.
	signal.Ignore(os.Interrupt)
	var ended *exec.ExitError
	if err := cmd.Run(); errors.As(err, &ended) {
		return true, max(1, ended.ExitCode()), nil
	} else if err != nil {
		return true, 1, fmt.Errorf("cannot start the isolated process: %w", err)
	}
	return true, 0, nil
}
