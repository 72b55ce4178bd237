package device

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/status"
)

// This file locates the device service, and starts it if it is not running.

// DefaultDir returns the directory of this user's service.
func DefaultDir() string { return filepath.Join(keyring.RunDir(), "device") }

// startWait is how long a new service may take to respond.
const startWait = 25 * time.Second

// Reach connects to the service in a directory. If none is running, it starts this binary with args
// in a new session, so that the service outlives the calling command.
func Reach(ctx context.Context, dir string, args []string) (*Client, error) {
	c, err := Dial(ctx, dir)
	if err == nil || len(args) == 0 {
		return c, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, fmt.Errorf("cannot create the device service's directory: %w", err)
	}
	name := filepath.Join(dir, "service.log")
	log, err := os.OpenFile(name, os.O_CREATE|os.O_WRONLY|os.O_APPEND|syscall.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, err
	}
	exe, err := os.Executable()
	if err != nil {
		return nil, errors.Join(err, log.Close())
	}
	cmd := exec.Command(exe, args...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := errors.Join(cmd.Start(), log.Close()); err != nil {
		return nil, err
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	for end := time.Now().Add(startWait); ; {
		if c, err = Dial(ctx, dir); err == nil {
			return c, nil
		}
		select {
		case <-ended:
			if c, err = Dial(ctx, dir); err == nil { // another process started one at the same time
				return c, nil
			}
			return nil, status.Errorf(status.Unavailable, "this machine's device service failed to start: see %s for the reason", name)
		default:
		}
		if time.Now().After(end) || linux.Sleep(ctx, 10*time.Millisecond) != nil {
			return nil, err
		}
	}
}
