// This file finds out whether a device is in use. The kernel disconnects one regardless.

package kernel

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// closeGrace is how long a process may take to close a device: udev probes one after it was written,
// and a QEMU may be about to exit.
const closeGrace = 3 * time.Second

// CheckUnused returns an error if a device is mounted, or a process that this one can see has it open.
// QEMU opens it without O_EXCL. Detach would fail that process's I/O, and then wait for it to close.
func CheckUnused(ctx context.Context, index int) error {
	f, err := os.OpenFile(path(index), os.O_RDONLY|os.O_EXCL, 0)
	if os.IsNotExist(err) {
		return status.Errorf(status.NotFound, "%s is not attached", path(index))
	}
	if err != nil {
		return status.Errorf(status.Held, "%s is in use (%w): unmount it first", path(index), err)
	}
	if err := f.Close(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, closeGrace)
	defer cancel()
	for {
		user, err := userOf("/proc", index)
		if user == "" {
			return err
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			return status.Errorf(status.Held, "%s is in use by %s: stop it first", path(index), user)
		}
	}
}

// userOf names a process that has a device or one of its partitions open, or returns "". It compares
// names, because stat would block on the files of an unreachable file server. libvirt and containers
// have their own /dev, with the same names.
func userOf(proc string, index int) (string, error) {
	device := regexp.MustCompile(fmt.Sprintf(`/dev/nbd%d(p\d+)?( \(deleted\))?$`, index))
	processes, err := os.ReadDir(proc)
	if err != nil {
		return "", fmt.Errorf("cannot find out whether %s is in use: %w", path(index), err)
	}
	for _, p := range processes {
		if c := p.Name()[0]; c < '0' || c > '9' {
			continue
		}
		dir := filepath.Join(proc, p.Name())
		files, _ := os.ReadDir(dir + "/fd") // fails if the process has ended
		for _, f := range files {
			if to, err := os.Readlink(dir + "/fd/" + f.Name()); err == nil && device.MatchString(to) {
				name, _ := os.ReadFile(dir + "/comm") // only for the message
				return fmt.Sprintf("process %s (%s)", p.Name(), strings.TrimSpace(string(name))), nil
			}
		}
	}
	return "", nil
}
