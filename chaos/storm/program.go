// This file runs a user's shell command, and keeps the end of its output.

package storm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

const (
	outputBytes = 64 << 10
	// strayWait is how long processes that have left the command's process group may keep its output open.
	strayWait = 10 * time.Second
)

// runProgram runs a shell command with more environment variables. Its process group ends with it, or with ctx.
func runProgram(ctx context.Context, command string, out io.Writer, env ...string) error {
	from, to, err := os.Pipe()
	if err != nil {
		return err
	}
	defer from.Close()
	cmd := exec.CommandContext(ctx, "sh", "-c", command)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), env...), to, to
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	if err := errors.Join(cmd.Start(), to.Close()); err != nil {
		return err
	}
	copied := make(chan error, 1)
	go func() {
		_, err := io.Copy(out, from)
		copied <- err
	}()
	err = cmd.Wait()
	_ = cmd.Cancel() // fails if no process is left
	if stray := errors.Join(from.SetReadDeadline(time.Now().Add(strayWait)), <-copied); stray != nil && err == nil {
		return fmt.Errorf("it has left a process behind that keeps its output open: %w", stray)
	}
	return err
}

// checkProgram refuses a shell command that is malformed, or that begins with a program that does not exist.
func checkProgram(command string) error {
	if out, err := exec.Command("sh", "-n", "-c", command).CombinedOutput(); err != nil {
		return status.Errorf(status.Invalid, "%q is no shell command: %s", command, bytes.TrimSpace(out))
	}
	program := strings.Fields(command)[0]
	if plainWord.MatchString(program) && exec.Command("sh", "-c", `command -v -- "$0" && case $0 in */*) test -x "$0"; esac`, program).Run() != nil {
		return status.Errorf(status.Invalid, "cannot run %s: install it or make it executable, and write ./ before a file in this directory", program)
	}
	return nil
}

// plainWord matches a word that means nothing special to the shell.
var plainWord = regexp.MustCompile(`^[\w./+-]+$`)

// programOutput keeps the last outputBytes that were written to it.
type programOutput struct{ kept []byte }

func (o *programOutput) Write(p []byte) (int, error) {
	if o.kept = append(o.kept, p...); len(o.kept) > 2*outputBytes {
		o.kept = slices.Clone(o.kept[len(o.kept)-outputBytes:])
	}
	return len(p), nil
}

func (o *programOutput) String() string {
	return strings.ToValidUTF8(string(o.kept[max(0, len(o.kept)-outputBytes):]), "\uFFFD")
}

// counter counts writes.
type counter struct{ n *atomic.Int64 }

func (c counter) Write(p []byte) (int, error) {
	c.n.Add(1)
	return len(p), nil
}
