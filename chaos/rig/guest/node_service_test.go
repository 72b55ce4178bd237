// This file tests the device service as it runs in a Kubernetes pod, with the kernel's NBD client.

package guest

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// startPod starts the service in its own PID, mount and UTS namespaces, and returns its process id
// and log.
func (r *kernelRig) startPod(name string) (pid, log string) {
	r.t.Helper()
	log = "/run/" + name + ".log"
	parent := r.sh("MODPROBE_OPTIONS='-d /run/root' unshare --pid --mount --uts --fork --mount-proc sh -c 'hostname " + name + "; umount /run/srv; " +
		"exec cairn device serve --node worker --login /run/secret --health 127.0.0.1:9809 --stop-delay 1h' > " + log + " 2>&1 & echo $!")
	r.await("pod "+name, "grep -q ^ready "+log)
	return r.sh("pgrep -P " + parent), log
}

func TestLongNodeServiceInGuest(t *testing.T) {
	testenv.Long(t)
	testenv.Programs(t, "modprobe", "unshare")
	r := newExternalClient(t)
	if err := r.c.CreateVolume(r.ctx, "v", kernelVolume, 3); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			out, err := r.con.Run(r.ctx, "tail -n 20 /run/pod*.log; dmesg | tail")
			t.Log(out, err)
		}
	})
	r.sh("echo 1 > /proc/sys/kernel/printk") // or the messages about dead connections mix with the output of commands
	r.sh("mkdir -p /run/secret /run/srv /run/root/lib && ln -s /usr/lib/uml/modules /run/root/lib/ && rmmod nbd")
	r.sh("mount --bind -o ro /run/home/.config/cairn/logins/* /run/secret")
	const healthy = "busybox wget -qO- http://127.0.0.1:9809/healthz"
	pod, log := r.startPod("pod1")
	r.sh("[ -d /sys/module/nbd ] && " + healthy)
	r.sh("mkfs.ext4 -q $(cairn device attach v) && mount /dev/nbd0 /run/srv && dd if=/dev/urandom of=/run/data bs=64k count=16 2>/dev/null")
	if out := r.sh("cairn device detach v 2>&1 || true"); !strings.Contains(out, "in use") {
		t.Fatalf("detaching a device that is mounted in another namespace: %q", out)
	}
	r.sh("(while [ ! -e /run/stop ] && cp /run/data /run/srv/f && sync /run/srv/f && dd if=/run/srv/f iflag=direct bs=1M 2>/dev/null | cmp - /run/data; " +
		"do echo >> /run/rounds; sleep 0.2; done; touch /run/ended) &")
	progress := func(when string) {
		t.Helper()
		r.sh(": > /run/rounds")
		r.await("writes "+when, "[ $(wc -l < /run/rounds) -ge 3 ] || [ -e /run/ended ]")
		r.sh("[ ! -e /run/ended ]")
	}
	progress("at first")

	r.sh("kill " + pod)
	r.await("the delay", "grep -q 'stopping when' "+log)
	progress("after SIGTERM")
	next, _ := r.startPod("pod2")
	r.await("the old pod to end", "[ ! -e /proc/"+pod+" ]")
	progress("after an update")

	// The gap lasts until the kernel's request timeout has passed twice, and the state is that of a
	// process that died before it could record its device.
	end := r.sh("kill -9 " + next + "; sed -i 's,/dev/nbd0,,' /run/cairn/device/devices.json; echo $(($(date +%s) + 30))")
	r.await("the gap to end", "[ $(date +%s) -ge "+end+" ]")
	r.startPod("pod3")
	progress("after SIGKILL")

	r.sh("touch /run/stop")
	r.await("the writer", "[ -e /run/ended ]")
	r.sh("umount /run/srv && e2fsck -fn /dev/nbd0 && cairn device detach v && [ $(cat /sys/block/nbd0/size) = 0 ]")
	if bad := r.sh("dmesg | grep -iE 'i/o error|blk_update|ext4-fs (error|warning)' || true"); bad != "" {
		t.Errorf("the guest saw: %s", bad)
	}
	if err := r.c.Down(); err != nil {
		t.Fatal(err)
	}
	r.sh(healthy)
}
