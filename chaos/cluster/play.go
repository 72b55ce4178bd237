// This file runs `cairn chaos run` with Go functions as its programs.

package cluster

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/hooks"
	"github.com/cairnstore/cairn/proto/ids"
)

// A Hook works on the volume at an NBD URI. It must return when ctx ends, which stands for the end of its machine.
type Hook func(ctx context.Context, uri string) error

// A Scenario is a run of Play.
type Scenario struct {
	Text   string    // as in a scenario file
	Load   Hook      // takes the place of the line `load exec`; may be nil
	Verify Hook      // and of `verify exec`
	Bin    string    // the cairn binary ($CAIRN_BIN, or else cairn in PATH)
	Report string    // base name of the report's files (none are written)
	Output io.Writer // receives the run as a scenario, and its messages; may be nil
}

var roundLine = regexp.MustCompile(`(?m)^[ \t]*round\b`)

// Play runs a scenario on a new cluster, and returns an error unless it passes. Every round has the hooks. It
// waits a little for one that still runs at the end, and needs no Isolate.
func Play(ctx context.Context, s Scenario) (err error) {
	bin, err := exec.LookPath(cmp.Or(s.Bin, os.Getenv("CAIRN_BIN"), "cairn"))
	if err != nil {
		return fmt.Errorf("cannot find the cairn binary: %w; set Scenario.Bin or CAIRN_BIN", err)
	}
	dir, err := os.MkdirTemp("", "cairn-play-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	ctx, cancel := context.WithCancel(ctx)
	var serving sync.WaitGroup
	defer func() { cancel(); waitAtMost(&serving, stopMaxWait) }()
	lines, turn := "", new(sync.Mutex)
	for line, hook := range map[string]Hook{"load": s.Load, "verify": s.Verify} {
		if hook == nil {
			continue
		}
		l, err := net.Listen("unix", filepath.Join(dir, line))
		if err != nil {
			return err
		}
		defer l.Close()
		serving.Go(func() { hooks.Serve(ctx, l, turn, hook) })
		lines += fmt.Sprintf("%s exec %s chaos hook %s\n", line, ids.ShellWord(bin), ids.ShellWord(l.Addr().String()))
	}
	text := roundLine.ReplaceAllLiteralString(s.Text, lines+"round") + "\n" + lines
	file, history := filepath.Join(dir, "go-test.txt"), ""
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		return err
	}
	if s.Report != "" {
		history = s.Report + "-history.json"
	}
	var said bytes.Buffer
	cmd := exec.CommandContext(ctx, bin, "chaos", "run", file, "--report", s.Report, "--out", history)
	cmd.Stdout = io.MultiWriter(&said, cmp.Or(s.Output, io.Discard))
	cmd.Stderr, cmd.SysProcAttr = cmd.Stdout, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGTERM) }, stopMaxWait
	if err := cmd.Run(); err != nil {
		text, _, _ := strings.Cut(strings.TrimSpace(said.String()), "; reproduce it with `") // the file is gone by then
		return fmt.Errorf("`cairn chaos run` failed: %w\n%s", cmp.Or(ctx.Err(), err), text)
	}
	return nil
}

// waitAtMost gives up on a hook that hangs, which the run has reported.
func waitAtMost(wg *sync.WaitGroup, most time.Duration) {
	done := make(chan struct{})
	go func() { wg.Wait(); close(done) }()
	select {
	case <-done:
	case <-time.After(most):
	}
}
