// This file exposes NBD exports as kernel block devices on the local machine.

package volumeops

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/cairnstore/cairn/nbd/kernel"
)

// AttachDevice connects an NBD export to a kernel device and starts the device's supervisor. If the
// export already has a device, only the supervisor is started.
func AttachDevice(ctx context.Context, kc kernel.Config) (path string, err error) {
	devices, err := kernel.Devices()
	if err != nil {
		return "", err
	}
	d := kernel.Device{}
	for _, have := range devices {
		if have.URI == kc.URI {
			d = have
		}
	}
	if d.Path == "" {
		d, err = kernel.Attach(ctx, kc)
	} else {
		err = kernel.CheckBound(ctx, d)
	}
	if err != nil {
		return "", err
	}
	kc.Index = d.Index
	if err := startSupervisor(kc); err != nil {
		return "", fmt.Errorf("%s is attached, but its supervisor could not be started, so it will not reconnect: %w", d.Path, err)
	}
	return d.Path, nil
}

// supervisorLog opens the log of a device's supervisor. The directory is writable only by its
// owner, so no other user can have planted a file of that name.
func supervisorLog(index int) (*os.File, error) {
	const dir = "/run/cairn"
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, fmt.Errorf("cannot create the directory for the device log: %w", err)
	}
	return os.OpenFile(filepath.Join(dir, fmt.Sprintf("nbd%d.log", index)), os.O_CREATE|os.O_WRONLY|os.O_APPEND|syscall.O_NOFOLLOW, 0o644)
}

// startSupervisor runs this binary as a device's supervisor. The process gets its own session
// because it must outlive this command.
func startSupervisor(kc kernel.Config) error {
	exe, err := os.Executable()
	if err != nil {
		return err
	}
	log, err := supervisorLog(kc.Index)
	if err != nil {
		return err
	}
	cmd := exec.Command(exe, "device", "keep", strconv.Itoa(kc.Index), kc.URI,
		"--dead-timeout", kc.DeadTimeout.String(), "--connections", strconv.Itoa(kc.Connections))
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	err = cmd.Start()
	if cerr := log.Close(); err == nil {
		err = cerr
	}
	if err != nil {
		return err
	}
	return cmd.Process.Release()
}
