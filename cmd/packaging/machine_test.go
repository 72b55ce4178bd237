package packaging_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/release"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// limit is the timeout for a command, a shutdown, or a condition to become true.
const limit = 3 * time.Minute

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// output runs a program outside the machines.
func output(t *testing.T, program string, args ...string) string {
	t.Helper()
	out, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %q: %v\n%s", program, args, err, out)
	}
	return strings.TrimSpace(string(out))
}

// packageFile finds a package in the directory that an environment variable names.
func packageFile(t *testing.T, variable, pattern string) string {
	t.Helper()
	if os.Getenv(variable) == "" {
		testenv.Missing(t, "packages in $%s", variable)
	}
	found, err := filepath.Glob(filepath.Join(os.Getenv(variable), pattern))
	if err != nil || len(found) != 1 {
		t.Fatalf("$%s must have one %s: %v, %v", variable, pattern, found, err)
	}
	return found[0]
}

// namespaces is a running command that has created namespaces.
type namespaces struct {
	cmd   *exec.Cmd
	pid   string // of a process inside them
	ended chan struct{}
}

// startNamespaces starts a command that prints a process ID when its namespaces are ready.
func startNamespaces(t *testing.T, program string, args ...string) *namespaces {
	t.Helper()
	ns := &namespaces{cmd: exec.Command(program, args...), ended: make(chan struct{})}
	var stderr bytes.Buffer
	ns.cmd.Stderr, ns.cmd.SysProcAttr = &stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	stdout, err := ns.cmd.StdoutPipe()
	must(t, err)
	must(t, ns.cmd.Start())
	var pid int
	if _, err := fmt.Fscan(stdout, &pid); err != nil {
		t.Fatalf("%s: %v\n%s", ns.cmd, ns.cmd.Wait(), &stderr)
	}
	ns.pid = strconv.Itoa(pid)
	go func() {
		_ = ns.cmd.Wait() // it ends by a signal
		close(ns.ended)
	}()
	return ns
}

func (ns *namespaces) stop() {
	_ = ns.cmd.Process.Signal(syscall.SIGTERM) // it may have ended
	<-ns.ended
}

// network is a bridge that connects machines with each other and with nothing else.
type network struct {
	t        *testing.T
	bridge   *namespaces
	machines []*machine
}

func newNetwork(t *testing.T) *network {
	if os.Getenv("CAIRN_DEBIAN") == "" {
		testenv.Missing(t, "a Debian root file system in $CAIRN_DEBIAN")
	}
	testenv.Root(t)
	testenv.Programs(t, "unshare", "nsenter", "bash", "ip", "losetup")
	n := &network{t: t, bridge: startNamespaces(t, "unshare", "--net", "bash", "-ec", "ip link add br0 up type bridge; echo $$; exec sleep infinity")}
	t.Cleanup(n.bridge.stop)
	return n
}

// machine is a Debian container that runs systemd.
type machine struct {
	*namespaces
	t              *testing.T
	network        *network
	name, mac, dir string
}

// addressUnit stands in for the distribution's network configuration.
const addressUnit = `[Unit]
Before=network.target network-online.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=ip address add %s/24 dev eth0
ExecStart=ip link set eth0 up
ExecStop=ip link set eth0 down
[Install]
WantedBy=multi-user.target
`

// machine boots a machine without cairn. The package of this commit is in /root/new, and that of the
// last release in /root/old.
func (n *network) machine(name, address string) *machine {
	t := n.t
	m := &machine{t: t, network: n, name: name, mac: fmt.Sprintf("02:00:00:00:00:%02x", len(n.machines)+1), dir: t.TempDir()}
	n.machines = append(n.machines, m)
	m.powerOn()
	t.Cleanup(func() {
		if t.Failed() {
			log, err := m.try("journalctl --output short-precise --lines 5000")
			file := filepath.Join(t.ArtifactDir(), name+".log")
			t.Log("journal:", file, err, os.WriteFile(file, []byte(log), 0o644))
		}
		m.stop()
	})
	m.configureAddress(address)
	m.run(fmt.Sprintf("systemctl is-system-running --wait; echo %[1]s >/etc/hostname; hostname %[1]s; : >/etc/resolv.conf; systemctl enable --now address", name))
	m.upload(packageFile(t, "CAIRN_PACKAGES", "cairn_*.deb"), "/root/new")
	m.upload(packageFile(t, "CAIRN_PACKAGES_RELEASED", "package-"+release.Latest.Commit+"/cairn_*.deb"), "/root/old")
	return m
}

// configureAddress sets the address that the machine gets when it boots.
func (m *machine) configureAddress(address string) {
	m.write("/etc/systemd/system/address.service", fmt.Sprintf(addressUnit, address))
}

func (m *machine) powerOn() {
	m.namespaces = startNamespaces(m.t, "nsenter", "--net", "--target", m.network.bridge.pid,
		"unshare", "--mount", "bash", "testdata/machine", os.Getenv("CAIRN_DEBIAN"), m.dir, m.mac)
	must(m.t, os.Symlink("/proc/"+m.pid+"/root", m.path("/")))
}

// powerOff shuts all the machines down at once.
func powerOff(machines ...*machine) {
	const poweroff = "RTMIN+4" // `systemctl poweroff` could be killed before it reports success
	for _, m := range machines {
		output(m.t, "bash", "-c", "kill -"+poweroff+" "+m.pid)
	}
	for _, m := range machines {
		select {
		case <-m.ended:
			must(m.t, os.Remove(m.path("/")))
		case <-time.After(limit):
			m.t.Fatalf("%s does not shut down", m.name)
		}
	}
}

// reboot shuts all the machines down, and boots them once the last one is off.
func reboot(machines ...*machine) {
	powerOff(machines...)
	for _, m := range machines {
		m.powerOn()
	}
	for _, m := range machines {
		m.run("systemctl is-system-running --wait || { systemctl --failed; false; }")
		m.run("! journalctl _PID=1 | grep 'cairn.*timed out'")
	}
}

// path returns the name by which the test reaches a file of the machine, also after a reboot.
func (m *machine) path(name string) string { return filepath.Join(m.dir, "fs", name) }

func (m *machine) write(name, text string) {
	m.t.Helper()
	must(m.t, os.MkdirAll(filepath.Dir(m.path(name)), 0o755))
	must(m.t, os.WriteFile(m.path(name), []byte(text), 0o644))
}

func (m *machine) upload(file, dir string) {
	m.t.Helper()
	output(m.t, "install", "-D", "--mode=644", "--target-directory", m.path(dir), file)
}

// plugDisk gives the machine an empty block device, under a name in /dev. It returns the kernel's
// name of the device, which the machine has too.
func (m *machine) plugDisk(name, size string) string {
	file := filepath.Join(m.dir, "disk-"+filepath.Base(name))
	output(m.t, "truncate", "--size", size, file)
	loop := output(m.t, "losetup", "--find", "--show", file)
	m.t.Cleanup(func() { output(m.t, "losetup", "--detach", loop) }) // takes effect when the machine closes it
	for _, node := range []string{m.path(name), filepath.Join(m.dir, name), m.path(loop), filepath.Join(m.dir, loop)} {
		must(m.t, os.MkdirAll(filepath.Dir(node), 0o755))
		output(m.t, "cp", "-a", loop, node)
	}
	return loop
}

// try runs shell commands as root in /root, up to the first that fails.
func (m *machine) try(commands string) (string, error) {
	select {
	case <-m.ended: // its process ID may have been reused
		return "", fmt.Errorf("%s is off", m.name)
	default:
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	cmd := exec.CommandContext(ctx, "nsenter", "--all", "--target", m.pid, "env", "--ignore-environment", "--chdir=/root",
		"HOME=/root", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "DEBIAN_FRONTEND=noninteractive", "bash", "-euc", commands)
	cmd.WaitDelay = time.Second
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

func (m *machine) run(commands string) string {
	m.t.Helper()
	out, err := m.try(commands)
	if err != nil {
		m.t.Fatalf("%s# %s\n%s\n%v", m.name, commands, out, err)
	}
	return out
}

// script runs a script from testdata.
func (m *machine) script(name string) string {
	m.t.Helper()
	m.upload(filepath.Join("testdata", name), "/root")
	return m.run("bash ./" + name)
}

// await repeats commands until they succeed.
func (m *machine) await(commands string) {
	m.t.Helper()
	must(m.t, machines.Wait{Every: 500 * time.Millisecond, Timeout: limit}.Until(context.Background(), m.name+"# "+commands, func() error {
		if out, err := m.try(commands); err != nil {
			return fmt.Errorf("%w\n%s", err, out)
		}
		return nil
	}))
}
