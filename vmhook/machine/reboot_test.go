package machine

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// TestLongRebootKeepsProcessAndDisk reboots a guest from inside, with Reboot and with Reset. QEMU and
// the disk's connection stay the same.
func TestLongRebootKeepsProcessAndDisk(t *testing.T) {
	testenv.Long(t)
	r := boot(t, gib)
	r.sh("echo kept | dd of=/dev/vda conv=fsync")
	pid := r.m.Status().PID
	for _, way := range []struct {
		name string
		do   func() error
	}{
		{"reboot in the guest", r.rebootInside},
		{"Reboot", func() error { return r.m.Reboot(r.ctx, time.Minute) }},
		{"Reset", func() error { return r.m.Reset(r.ctx) }},
	} {
		r.sh("touch /before")
		if err := way.do(); err != nil {
			t.Fatalf("%s: %v", way.name, err)
		}
		await(t, r.ctx, way.name, r.hasRebooted)
		if got := r.sh("head -c 4 /dev/vda"); got != "kept" {
			t.Errorf("%s: the disk has %q", way.name, got)
		}
		if now := r.m.Status(); now.PID != pid || now.State != "running" {
			t.Errorf("%s: %+v, and QEMU was process %d", way.name, now, pid)
		}
	}
	if err := r.m.Stop(r.ctx, false); err != nil || r.m.Exit() != PoweredOff {
		t.Errorf("it stops with %v: %s", err, r.m.Exit())
	}
}

// rebootInside runs a reboot command, which never returns.
func (r *rig) rebootInside() error {
	ctx, cancel := context.WithTimeout(r.ctx, 3*time.Second)
	defer cancel()
	if out, err := r.con.Run(ctx, "reboot -f"); err == nil {
		return fmt.Errorf("the guest goes on: %+v", out)
	}
	return nil
}

// hasRebooted reports whether the guest has lost a file that existed only in its memory.
func (r *rig) hasRebooted() bool {
	ctx, cancel := context.WithTimeout(r.ctx, 20*time.Second)
	defer cancel()
	if r.con.Login(ctx) != nil {
		return false
	}
	got, err := r.con.Must(ctx, "ls /before 2>/dev/null || echo anew")
	return err == nil && got == "anew"
}
