// This file runs libvirtd and its cluster in private namespaces, for the tests and for
// `cairn bench vm gateway`.

package libvirt

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/guest"
)

// insideEnv marks a process as running in the namespaces, and holds the guest image's paths.
const insideEnv = "CAIRN_LIBVIRT_TEST"

// privateMounts hides the directories that libvirtd writes to, and this machine's network devices.
const privateMounts = `
for d in /run /var/lib /var/cache /var/log; do mount -t tmpfs none $d; mkdir $d/libvirt; done
mount -t sysfs none /sys
ip link set lo up
"$@" || exit $?
exit 0`

// Enter returns a command that runs a program in private namespaces. Their init process is a shell,
// which reaps the QEMU processes that libvirtd orphans. When it exits, all remaining processes are
// killed.
func Enter(ctx context.Context, img guest.Image, argv ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "unshare", append([]string{"--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "bash", "-euc", privateMounts, "bash"}, argv...)...)
	cmd.Env = append(os.Environ(), insideEnv+"="+img.Kernel+"\n"+img.Initrd+"\n"+img.Append)
	return cmd
}

// T is the part of testing.T that a rig needs.
type T interface {
	Helper()
	Cleanup(func())
	Logf(format string, args ...any)
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
	Failed() bool
}

// standaloneT implements T outside a test.
type standaloneT struct {
	errs []error
	undo []func()
}

func (a *standaloneT) Helper()                       {}
func (a *standaloneT) Cleanup(f func())              { a.undo = append(a.undo, f) }
func (a *standaloneT) Logf(text string, args ...any) { fmt.Fprintf(os.Stderr, text+"\n", args...) }
func (a *standaloneT) Errorf(text string, args ...any) {
	a.errs = append(a.errs, fmt.Errorf(text, args...))
}
func (a *standaloneT) Fatalf(text string, args ...any) { a.Errorf(text, args...); runtime.Goexit() }
func (a *standaloneT) Failed() bool                    { return len(a.errs) > 0 }

// run calls f and then the cleanup functions.
func (a *standaloneT) run(f func()) error {
	done := make(chan struct{})
	go func() { // Fatalf ends it
		defer close(done)
		defer func() {
			for _, v := range slices.Backward(a.undo) {
				v()
			}
		}()
		f()
	}()
	<-done
	return errors.Join(a.errs...)
}

// Kills boots a libvirt VM, kills its gateway n times, and reports each time how long the guest
// took to resume writing without intervention. It must run in a program started by Enter.
func Kills(ctx context.Context, n int, gap func(time.Duration)) error {
	a := &standaloneT{}
	return a.run(func() {
		r := start(ctx, a, os.Getenv("CAIRN_BIN"))
		r.boot()
		for range n {
			begun := time.Now()
			r.must(r.c.Kill("host-1"))
			r.awaitWrites("the gateway was killed")
			gap(time.Since(begun))
		}
		if out := r.sh("dmesg | grep -i 'i/o error' | head -3 || true"); out != "" {
			a.Errorf("the guest saw I/O errors: %s", out)
		}
	})
}
