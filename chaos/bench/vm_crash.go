// This file measures how quickly a crashed guest is reported and restarted.

package bench

import (
	"context"
	"errors"
	"fmt"
	"net"
	"regexp"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/guest"
)

func crashReports(ctx context.Context, l *vmLab) error {
	return l.crashes(ctx, func(ctx context.Context, name, why string, _ int) error {
		finding := regexp.MustCompile("VM " + name + " .*" + why)
		return l.await(ctx, askEach, "`cairn status` says that "+why, func() bool {
			said, err := l.CairnWithin(ctx, vmWait, "status", "-o", "json")
			return err == nil && finding.MatchString(said)
		})
	})
}

func crashRestarts(ctx context.Context, l *vmLab) error {
	return l.crashes(ctx, func(ctx context.Context, name, _ string, pid int) error {
		if _, _, err := l.runsAgain(ctx, name, pid); err != nil {
			return err
		}
		return l.awaitSerial(ctx, name, guest.KeyPrompt) // each QEMU begins a new log
	})
}

// crashes measures the time from the fatal key until wait returns. Under KVM, every second guest is stopped
// by KVM. Each round uses a new VM, because repeated restarts back off.
func (l *vmLab) crashes(ctx context.Context, wait func(ctx context.Context, name, why string, pid int) error) error {
	return l.each(ctx, func(ctx context.Context, i int) (float64, error) {
		name, code, why := fmt.Sprintf("vm%d", i), guest.Panics, "the guest panicked"
		if l.accel == "kvm" && i%2 == 1 {
			code, why = guest.StopsKVM, "KVM stopped the guest"
		}
		v, err := l.startSector(ctx, name, code, guest.KeyPrompt)
		if err != nil {
			return 0, err
		}
		console, err := (&net.Dialer{}).DialContext(ctx, "unix", v.Console)
		if err != nil {
			return 0, err
		}
		begun := time.Now()
		if _, err = console.Write([]byte("x")); err == nil {
			err = wait(ctx, name, why, v.Pid)
		}
		took := time.Since(begun).Seconds()
		l.cfg.talk("case: %s", why)
		return took, errors.Join(err, console.Close(), l.do(ctx, "vm", "stop", name, "--force"))
	})
}
