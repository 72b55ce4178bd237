package testkit

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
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

func (c *Cluster) startUp(flags []string) {
	c.T.Helper()
	cmd := exec.Command(c.Program, c.address(append([]string{"up"}, flags...))...)
	var errs bytes.Buffer
	cmd.Stderr, cmd.SysProcAttr = &errs, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := cmd.StdoutPipe()
	c.Must(err)
	c.Must(cmd.Start())
	c.up = cmd
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil || !strings.HasPrefix(line, "cairn is ready") {
		c.Kill()
		c.T.Fatalf("cairn up: %q, %v\n%s", line, err, errs.String())
	}
	go func() { _, _ = io.Copy(io.Discard, out) }() // drains the output until the process exits
}

// Kill sends SIGKILL to `cairn up`, unless it has ended.
func (c *Cluster) Kill() {
	if err := kill(c.up); err != nil {
		c.T.Error(err)
	}
}

func kill(cmd *exec.Cmd) error {
	if cmd == nil || cmd.ProcessState != nil {
		return nil
	}
	if err := cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	_ = cmd.Wait() // it was killed
	return nil
}

// Interrupt sends SIGINT to `cairn up`, as Ctrl-C does, and requires a clean exit.
func (c *Cluster) Interrupt() {
	c.T.Helper()
	c.Must(c.up.Process.Signal(os.Interrupt))
	if err := c.Wait(); err != nil {
		c.T.Fatalf("after Ctrl-C cairn up ended with %v", err)
	}
}

// Wait waits for `cairn up` to exit.
func (c *Cluster) Wait() error { return c.up.Wait() }
