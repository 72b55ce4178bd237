// This file runs the administrator's commands for `cairn upgrade`.

package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/status"
)

// plainAddress matches addresses that are safe anywhere in a shell command. Hosts report their own.
var plainAddress = lazy.Regexp(`^[a-z0-9:][a-z0-9:._%-]*$`)

// shellCommand returns a function that runs line for a machine, or nil if line is empty.
func shellCommand(line string) func(context.Context, string) error {
	if line == "" {
		return nil
	}
	return func(ctx context.Context, machine string) error {
		if !plainAddress().MatchString(machine) {
			return status.Errorf(status.Conflict, "%q is neither an IP address nor a host name: correct the machine's configuration", machine)
		}
		text := strings.ReplaceAll(line, machineWord, machine)
		cmd := exec.CommandContext(ctx, "/bin/sh", "-c", text)
		cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr // standard output is for the result
		cmd.Cancel = func() error { return killTree(cmd.Process) }
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("`%s` failed: %w", text, err)
		}
		return nil
	}
}

// killTree kills a process and its descendants, so that none of them installs anything during --undo.
// A process group would be simpler, but would keep ssh and sudo from asking for a password.
func killTree(p *os.Process) error {
	err := p.Signal(syscall.SIGSTOP) // so that it does not go on to its next command
	if err != nil {
		return err
	}
	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", p.Pid)) // the pattern is valid
	for _, list := range lists {
		pids, _ := os.ReadFile(list) // the thread may have ended
		for field := range strings.FieldsSeq(string(pids)) {
			if pid, _ := strconv.Atoi(field); pid > 0 {
				child, _ := os.FindProcess(pid) // never fails on Unix
				err = errors.Join(err, killTree(child), child.Release())
			}
		}
	}
	return errors.Join(err, p.Kill())
}
