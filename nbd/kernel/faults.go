// This file passes the faults of a Keep that has a process of its own to other processes.
//
// Each such process listens on a socket, and sends its faults to each client. The socket stays
// until the device is detached, so one that does not answer shows that the process has ended too soon.

package kernel

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/ids"
)

const faultsWait = 2 * time.Second // for one process's answer

// faultSockets is the start of the paths of the sockets for one attachment of a device.
type faultSockets string

func faultSocketsOf(dir string, index int) faultSockets {
	return faultSockets(filepath.Join(dir, fmt.Sprintf("nbd%d-%s-", index, strings.TrimSpace(recordOf("", index).Owner))))
}

func (s faultSockets) paths() []string {
	paths, _ := filepath.Glob(string(s) + "*.sock") // it fails only for an invalid pattern
	return paths
}

// KeepAndReport is Keep for a process that does nothing else. Faults returns what it works around.
func KeepAndReport(ctx context.Context, cfg Config) error {
	if err := cfg.defaults(); err != nil {
		return err
	}
	cfg.Faults = retry.NewSet(cfg.Log)
	sockets := faultSocketsOf(cfg.RecordDir, cfg.Index)
	all, _ := filepath.Glob(filepath.Join(cfg.RecordDir, fmt.Sprintf("nbd%d-*.sock", cfg.Index))) // the pattern is valid
	for _, path := range all {
		if !strings.HasPrefix(path, string(sockets)) { // of an earlier attachment, whose process was killed
			_ = os.Remove(path) // nothing reads it
		}
	}
	stop, err := sockets.serve(cfg.Faults)
	if err != nil { // the device needs this process all the same
		cfg.Log.Warn("cannot report faults to `cairn device ls`", "err", err)
		return Keep(ctx, cfg)
	}
	err = Keep(ctx, cfg)
	return errors.Join(err, stop(err == nil && ctx.Err() == nil))
}

// serve answers on a new socket until stop is called. Every user may ask, as every user may list the devices.
func (s faultSockets) serve(faults *retry.Set) (stop func(detached bool) error, err error) {
	path := fmt.Sprintf("%s%d.sock", s, time.Now().UnixNano())
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path})
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(path, 0o666); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	l.SetUnlinkOnClose(false)
	go func() {
		for {
			c, err := l.Accept()
			if errors.Is(err, net.ErrClosed) {
				return
			} else if err != nil {
				time.Sleep(reconnectEvery)
				continue
			}
			_, _ = io.WriteString(c, faults.Lines()) // it fits the socket's buffer, and the reader may have left
			_ = c.Close()                            // closing a socket discards nothing that was written
		}
	}()
	return func(detached bool) error {
		err := l.Close()
		for _, path := range s.paths() {
			if detached {
				err = errors.Join(err, os.RemoveAll(path)) // another process may remove it first
			}
		}
		return err
	}, nil
}

// Faults returns a line for each fault that a device's KeepAndReport works around, or one that says
// that it no longer runs. It knows only the devices with the default Config.RecordDir.
func Faults(d Device) string { return faultSocketsOf(recordDir, d.Index).ask(d) }

// ask returns the answer of the oldest process, which has seen the most.
func (s faultSockets) ask(d Device) (lines string) {
	for _, path := range s.paths() {
		if c, err := net.DialTimeout("unix", path, faultsWait); err == nil {
			err = c.SetDeadline(time.Now().Add(faultsWait))
			answer, rerr := io.ReadAll(c)
			if errors.Join(err, rerr, c.Close()) == nil {
				return string(answer)
			}
		}
		lines = fmt.Sprintf("%s is no longer reconnected, because its `cairn device keep` has ended or hangs: run `cairn device attach %s`\n", d.Path, ids.ShellWord(d.URI))
	}
	return lines
}
