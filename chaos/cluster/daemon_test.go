package cluster

import (
	"errors"
	"io"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/proto/status"
)

func succeed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// scriptDaemon returns a daemon that runs a shell script instead of cairn.
func scriptDaemon(t *testing.T, text string) *Daemon {
	d := &Daemon{Name: "meta-1", Kind: "meta", Program: "old", Config: "meta.toml",
		Log: filepath.Join(t.TempDir(), "meta-1.log"), Wrapper: []string{"sh", "-c", text}}
	t.Cleanup(func() { succeed(t, d.Stop(syscall.SIGKILL)) })
	return d
}

func TestRestartOfPausedDaemonUsesNewSettings(t *testing.T) {
	d := scriptDaemon(t, `trap exit TERM; echo "$0 $* $V"; echo ready; while :; do sleep 0.05; done`)
	succeed(t, Daemons{d}.Start(t.Context()))
	if d.Start() == nil {
		t.Fatal("a running daemon was started again")
	}
	succeed(t, d.Signal(syscall.SIGSTOP))
	d.Program, d.Env = "new", []string{"V=2"}
	succeed(t, errors.Join(d.Stop(syscall.SIGTERM), Daemons{d}.Start(t.Context())))
	if got, want := d.LastLines(4), "old meta run --config meta.toml \nready\nnew meta run --config meta.toml 2\nready"; got != want {
		t.Errorf("the log is %q, want %q", got, want)
	}
}

func TestEarlyExitIsReportedWithTheLog(t *testing.T) {
	d := scriptDaemon(t, `echo address already in use >&2; exit 3`)
	if err := (Daemons{d}).Start(t.Context()); !errors.Is(err, status.Unavailable) || !strings.Contains(err.Error(), "in use") {
		t.Fatalf("start: %v", err)
	}
	err := machines.Wait{Timeout: time.Millisecond, Logs: Daemons{d}.Logs}.Until(t.Context(), "it leads", func() error { return io.EOF })
	for _, want := range []string{"it leads", "EOF", "meta-1 has exited: exit status 3", "in use"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the failed wait lacks %q: %v", want, err)
		}
	}
	if err := d.Stop(syscall.SIGTERM); err == nil || d.Exited() {
		t.Errorf("stop: %v, exited: %v", err, d.Exited())
	}
}

func TestStopKillsHungDaemon(t *testing.T) {
	d := scriptDaemon(t, `trap "" TERM; ulimit -c 0; echo ready; exec sleep 1000`)
	succeed(t, Daemons{d}.Start(t.Context()))
	pid := d.Process().Pid()
	d.StopTimeout = time.Millisecond
	if err := d.Stop(syscall.SIGTERM); !errors.Is(err, status.Timeout) {
		t.Errorf("stop: %v", err)
	}
	if err := syscall.Kill(pid, 0); !errors.Is(err, syscall.ESRCH) {
		t.Errorf("the process remains: %v", err)
	}
}
