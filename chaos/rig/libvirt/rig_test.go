// Package libvirt tests VMs of a real libvirtd on the volumes of a real cluster.
//
// The rig consists of two libvirtd instances with separate directories, and a cluster with a
// gateway for each. It runs in private namespaces that end with the calling process.
package libvirt

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/docs/samples"
)

// daemon is a script that runs libvirtd with its own mounts and host name. $1 is its directory and
// $2 its number. QEMU runs as libvirt-qemu, as on Debian.
const daemon = `
mount --make-rprivate /
hostname lv$2
mkdir -p $1/etc $1/lib $1/log $1/run $1/state $1/../cache
mount --bind $1/state /run/libvirt
for d in lib log; do mount --bind $1/$d /var/$d/libvirt; done
mount --bind $1/../cache /var/cache/libvirt # what QEMU can do is asked once, and takes long
mount --bind $1/etc /etc/libvirt
(grep -v ^libvirt-qemu: /etc/passwd; echo libvirt-qemu:x:64055:64055::/var/lib/libvirt:/bin/false) >$1/passwd
(grep -v ^libvirt-qemu: /etc/group; echo libvirt-qemu:x:64055:) >$1/group
mount --bind $1/passwd /etc/passwd
mount --bind $1/group /etc/group
echo 127.0.0.1 localhost lv1 lv2 >$1/hosts # nobody else answers here
mount --bind $1/hosts /etc/hosts
if [ -e /dev/kvm ]; then # else libvirtd, which is root, asks QEMU again and again why it cannot
  [ -e $1/kvm ] || mknod -m 666 $1/kvm c 10 232
  mount --bind $1/kvm /dev/kvm
fi
cat >$1/libvirtd.conf <<E
unix_sock_dir = "$1/run"
auth_unix_rw = "none"
auth_unix_ro = "none"
host_uuid = "4a1c0b6e-0000-4000-8000-00000000000$2"
log_outputs = "3:file:$1/log/libvirtd.log"
E
cat >$1/etc/qemu.conf <<E
user = "libvirt-qemu"
group = "libvirt-qemu"
security_driver = "none"
cgroup_controllers = []
namespaces = []
stdio_handler = "file"
E
exec libvirtd -f $1/libvirtd.conf -p $1/libvirtd.pid
`

const machineXML = `<domain type='qemu'>
  <name>m</name><uuid>4a1c0b6e-1111-4000-8000-000000000001</uuid>
  <memory unit='b'>%d</memory><vcpu>1</vcpu>
  <os><type arch='x86_64' machine='q35'>hvm</type><kernel>%s</kernel><initrd>%s</initrd><cmdline>%s</cmdline></os>
  <features><acpi/></features><cpu mode='maximum'/>
  <devices>
    <emulator>/usr/bin/qemu-system-x86_64</emulator>
    %s
    <controller type='pci' index='0' model='pcie-root'/>%s
    <serial type='unix'><source mode='bind' path='/var/lib/libvirt/console'/></serial>
    <memballoon model='none'/>
  </devices>
</domain>`

// awaitMost limits each wait. It is generous because a loaded machine is slow.
const awaitMost = 100 * time.Second

// rig is a cluster with a libvirtd and a watcher on each of its first two hosts.
type rig struct {
	t   *testing.T
	ctx context.Context
	c   *cluster.Cluster
	bin string
	dir string
	con guest.Session

	daemons, watchers [3]*cluster.Process // by host number; index 0 is unused
}

// start starts a rig that runs the cairn binary bin.
func start(ctx context.Context, t *testing.T, bin string) *rig {
	t.Helper()
	c, err := cluster.Start(ctx, cluster.Config{Bin: bin})
	if err != nil {
		t.Fatalf("%v", err)
	}
	dir, err := os.MkdirTemp("", "lv-") // not t.TempDir, because socket paths must be short
	r := &rig{t: t, ctx: ctx, c: c, bin: bin, dir: dir}
	t.Cleanup(r.close)
	r.must(errors.Join(err, os.Chmod(dir, 0o755), os.Chmod(c.Dir(), 0o755)))
	for n := 1; n <= 2; n++ {
		r.grantSocket(n)
		r.must(os.MkdirAll(r.of(n, "etc/hooks"), 0o755))
		hook, err := samples.Files.ReadFile("libvirt-hook.sh")
		r.must(err)
		text := strings.NewReplacer("/usr/bin/cairn", r.bin, "/etc/cairn/host.toml", r.config(n)).Replace(string(hook))
		r.must(os.WriteFile(r.of(n, "etc/hooks/qemu"), []byte(text), 0o755))
		r.startDaemon(n)
		r.startWatcher(n)
	}
	return r
}

func (r *rig) of(n int, name string) string { return filepath.Join(r.dir, strconv.Itoa(n), name) }
func (r *rig) config(n int) string          { return filepath.Join(r.c.Dir(), host(n), "config.toml") }
func host(n int) string                     { return "host-" + strconv.Itoa(n) }

func (r *rig) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatalf("%v", err)
	}
}

// grantSocket gives libvirt's QEMU access to the gateway's socket, through the host's
// configuration.
func (r *rig) grantSocket(n int) {
	r.t.Helper()
	b, err := os.ReadFile(r.config(n))
	r.must(err)
	r.must(os.WriteFile(r.config(n), append([]byte("nbd_group = \"64055\"\n"), b...), 0o600))
	r.must(os.Chmod(filepath.Dir(r.config(n)), 0o755))
	r.must(r.c.Kill(host(n)))
	r.await("the socket belongs to libvirt's group", func() bool {
		var st syscall.Stat_t
		return syscall.Stat(filepath.Join(r.c.Dir(), host(n), "nbd.sock"), &st) == nil && st.Gid == 64055
	})
}

func (r *rig) spawn(log string, name string, args ...string) *cluster.Process {
	r.t.Helper()
	f, err := os.OpenFile(log, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	r.must(err)
	defer f.Close()
	cmd := exec.Command(name, args...)
	cmd.Stdout, cmd.Stderr = f, f
	p, err := cluster.StartProcess(cmd)
	r.must(err)
	return p
}

func (r *rig) startDaemon(n int) {
	r.t.Helper()
	r.daemons[n] = r.spawn(r.of(n, "out"), "unshare", "--mount", "--uts", "bash", "-eu", "-c", daemon, "bash", r.of(n, ""), strconv.Itoa(n))
	r.await("libvirtd answers", func() bool { _, err := r.virsh(n, "list"); return err == nil })
}

func (r *rig) startWatcher(n int) {
	r.t.Helper()
	r.watchers[n] = r.spawn(r.of(n, "watch"), r.bin, "libvirt", "watch", "--config", r.config(n), "--socket", r.of(n, "run/libvirt-sock"))
}

// kill kills a process of the rig, if it was started, simulating a crash.
func (r *rig) kill(p *cluster.Process) {
	if p == nil {
		return
	}
	if err := p.Kill(); err != nil {
		r.t.Errorf("%v", err)
	}
}

func (r *rig) close() {
	if r.t.Failed() {
		for n := 1; n <= 2; n++ {
			for _, name := range []string{"watch", "log/libvirtd.log", "log/qemu/m.log"} {
				b, _ := os.ReadFile(r.of(n, name)) // a log may be missing
				r.t.Logf("%d %s:\n%s", n, name, b[max(0, len(b)-4000):])
			}
		}
		r.t.Logf("%s", r.c.Tail())
	}
	for n := 1; n <= 2; n++ {
		r.kill(r.watchers[n])
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		_ = exec.CommandContext(ctx, "virsh", "-c", r.uri(n), "destroy", "m").Run() // it runs on one of them at most
		cancel()
		r.kill(r.daemons[n])
	}
	if err := errors.Join(r.c.Close(), os.RemoveAll(r.dir)); err != nil {
		r.t.Errorf("%v", err)
	}
}

func (r *rig) uri(n int) string { return "qemu+unix:///system?socket=" + r.of(n, "run/libvirt-sock") }

func (r *rig) virsh(n int, args ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(r.ctx, "virsh", append([]string{"-c", r.uri(n)}, args...)...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("virsh %s: %w: %s", strings.Join(args, " "), err, stderr.String())
	}
	return strings.TrimSpace(string(out)), err
}

func (r *rig) do(n int, args ...string) string {
	r.t.Helper()
	out, err := r.virsh(n, args...)
	r.must(err)
	return out
}

func (r *rig) cairn(args ...string) string {
	r.t.Helper()
	out, err := r.c.Cairn(r.ctx, args...)
	r.must(err)
	return strings.TrimSpace(out)
}

func (r *rig) await(what string, ok func() bool) {
	r.t.Helper()
	r.must(machines.Wait{Timeout: awaitMost}.UntilTrue(r.ctx, what, ok))
}

// console connects to the guest's console on host n.
func (r *rig) console(n int) {
	r.t.Helper()
	r.must(r.con.Connect(r.ctx, r.of(n, "lib/console")))
}

func (r *rig) sh(command string) string {
	r.t.Helper()
	out, err := r.con.Shell(r.ctx, command)
	r.must(err)
	return out
}

// count returns the progress of the guest's writer, which stops at its first error.
func (r *rig) count() int {
	r.t.Helper()
	n, err := strconv.Atoi(r.sh("cat /tmp/c"))
	r.must(err)
	return n
}

// awaitWrites waits until the guest has written more.
func (r *rig) awaitWrites(after string) {
	r.t.Helper()
	from := r.count()
	r.await("the guest writes after "+after, func() bool { return r.count() > from+2 })
}

// boot starts a VM on a new volume on host 1, and in it a writer that stops at the first error.
func (r *rig) boot() {
	r.t.Helper()
	parts := strings.Split(os.Getenv(insideEnv), "\n")
	for i, name := range []string{"kernel", "initrd"} { // copy them to where libvirt-qemu can read them
		b, err := os.ReadFile(parts[i])
		r.must(err)
		parts[i] = filepath.Join(r.dir, name)
		r.must(os.WriteFile(parts[i], b, 0o644))
	}
	r.cairn("volume", "create", "v", "--size", "256M")
	disk := r.cairn("volume", "xml", "v", "--host", "host-1", "--libvirt", "9.0.0")
	ports := ""
	for i := 1; i <= 6; i++ {
		ports += fmt.Sprintf("<controller type='pci' index='%d' model='pcie-root-port'/>", i)
	}
	file := filepath.Join(r.dir, "m.xml")
	r.must(os.WriteFile(file, fmt.Appendf(nil, machineXML, guest.MemoryBytes, parts[0], parts[1], parts[2], disk, ports), 0o644))
	r.do(1, "define", "--validate", file)
	r.do(1, "start", "m")
	r.console(1)
	r.sh("mkfs.ext4 -q -F /dev/vda && mkdir -p /a && mount /dev/vda /a")
	r.sh("(i=0; while i=$((i+1)); echo $i >/a/n && sync /a/n; do echo $i >/tmp/n; mv /tmp/n /tmp/c; done) >/dev/null 2>&1 &")
	r.await("the guest writes", func() bool { return r.sh("cat /tmp/c 2>/dev/null || echo 0") != "0" })
}
