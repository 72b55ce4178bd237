// This file measures VM restart, stop and creation.

package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// killedQEMU times the restart of a killed QEMU. Each round uses a new VM, because repeated
// restarts back off.
func killedQEMU(ctx context.Context, l *vmLab) error {
	return l.each(ctx, func(ctx context.Context, i int) (float64, error) {
		name := fmt.Sprintf("vm%d", i)
		if err := l.makeBlank(ctx, name); err != nil {
			return 0, err
		}
		if err := l.do(ctx, "vm", "start", name); err != nil {
			return 0, err
		}
		v, err := l.settled(ctx, name)
		if err != nil {
			return 0, err
		}
		begun := time.Now()
		if err := unix.Kill(v.Pid, unix.SIGKILL); err != nil {
			return 0, err
		}
		_, host, err := l.runsAgain(ctx, name, v.Pid)
		took := time.Since(begun).Seconds()
		if err == nil && host != v.Host {
			err = fmt.Errorf("the VM moved from %s to %s", v.Host, host)
		}
		return took, errors.Join(err, l.do(ctx, "vm", "stop", name, "--force"))
	})
}

// deadTimeout is the shutdown timeout for a guest that ignores the request.
const deadTimeout = 2 * time.Second

func deadGuest(ctx context.Context, l *vmLab) error {
	if err := l.makeBlank(ctx, "m"); err != nil {
		return err
	}
	return l.each(ctx, func(ctx context.Context, _ int) (float64, error) {
		if err := l.do(ctx, "vm", "start", "m"); err != nil {
			return 0, err
		}
		begun := time.Now()
		if err := l.do(ctx, "vm", "stop", "m", "--timeout", deadTimeout.String()); err != nil {
			return 0, err
		}
		took := time.Since(begun)
		if pid, _ := l.running(ctx, "m", 0); pid != 0 {
			return 0, fmt.Errorf("the VM is stopped, but its QEMU (process %d) is still running", pid)
		}
		return (took - deadTimeout).Seconds(), nil
	})
}

const cloneCount = 50

// clones creates VMs from an image sequentially, as a script would.
func clones(ctx context.Context, l *vmLab) error {
	file := filepath.Join(l.Dir(), "golden.raw")
	content := make([]byte, 32<<20)
	for i := range content {
		content[i] = byte(i >> 12)
	}
	if err := os.WriteFile(file, content, 0o600); err != nil {
		return err
	}
	if err := l.do(ctx, "image", "import", "golden", file); err != nil {
		return err
	}
	return l.each(ctx, func(ctx context.Context, i int) (float64, error) {
		begun := time.Now()
		for n := range cloneCount {
			if err := l.do(ctx, "vm", "create", fmt.Sprintf("r%d-%d", i, n), "--image", "golden", "--size", "1G"); err != nil {
				return 0, err
			}
		}
		return time.Since(begun).Seconds(), nil
	})
}
