package nic

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

const userModeInit = `#!/bin/sh
export PATH=/usr/sbin:/usr/bin:/sbin:/bin TMPDIR=/run IN_USER_MODE=1
mount -t proc proc /proc; mount -t sysfs sysfs /sys; mount -t tmpfs run /run
ln -s /usr/lib/uml /run/lib
modprobe -d /run -a bridge tun sch_ingress cls_bpf
'%s' -test.v -test.run '^%s$' >'%s' 2>&1
busybox poweroff -f
`

// repeatInUserModeLinux runs the calling test on a kernel whose bridges can filter VLANs.
func repeatInUserModeLinux(t *testing.T) {
	if os.Getenv("IN_USER_MODE") != "" {
		t.Fatal("User-mode Linux cannot filter VLANs either")
	}
	testenv.Programs(t, "linux.uml", "busybox", "modprobe")
	self, err := os.Executable()
	check(t, err)
	dir := t.TempDir()
	script, result := filepath.Join(dir, "init"), filepath.Join(dir, "result")
	check(t, os.WriteFile(script, fmt.Appendf(nil, userModeInit, self, t.Name(), result), 0o755))
	cmd := exec.CommandContext(t.Context(), "linux.uml", "mem=256M", "root=/dev/root", "rootfstype=hostfs", "rootflags=/", "rw", "quiet",
		"init="+script, "con0=null,fd:1", "con=null", "uml_dir="+dir)
	cmd.Env = append(os.Environ(), "TMPDIR="+dir)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL} // it signals its process group when it ends
	console, exit := cmd.CombinedOutput()
	if out, err := os.ReadFile(result); !bytes.Contains(out, []byte("--- PASS: "+t.Name())) {
		t.Fatalf("%v, %v\n%s\n%s", exit, err, console, out)
	}
}
