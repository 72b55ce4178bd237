// Package packaging_test tests the packages of this commit on Debian containers that boot systemd.
// The tests build nothing: `.ci/provide packages` provides the packages, the package of the last
// release, and the Debian root file system.
package packaging_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// The manual's installation steps produce a working volume. An upgrade and a downgrade leave guests
// running, and removal keeps data and configuration.
func TestPackageInstallUpgradeRemove(t *testing.T) {
	steps := fencedBlocks(t, "install.md", "One machine")[0]
	if strings.Count(steps, "\n") > 3 || !strings.Contains(steps, "cairn volume create v ") {
		t.Fatalf("the manual needs more than 3 commands to a volume: %q", steps)
	}
	m := newNetwork(t).machine("host-1", "10.0.0.1")
	m.write("/root/one-machine", steps)
	for line := range strings.Lines(m.script("life")) {
		if strings.HasPrefix(line, "figure: ") {
			t.Log(strings.TrimSpace(line))
		}
	}
}

// Debian's rpm installs, reinstalls and erases the .rpm, and runs its scripts.
func TestRPMInstallReinstallErase(t *testing.T) {
	m := newNetwork(t).machine("host-1", "10.0.0.1")
	m.upload(packageFile(t, "CAIRN_PACKAGES", "cairn-*.rpm"), "/root/new")
	m.script("rpm")
}

// volumeUser stands in for a service that needs a volume from its start to the end of its stop. It
// has no ordering of its own.
const volumeUser = `[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh /root/use %N-started
ExecStop=sh /root/use %N-stopped
[Install]
WantedBy=multi-user.target
`

func TestUnitsOutlastTheirUsersInAReboot(t *testing.T) {
	m := newNetwork(t).machine("host-1", "10.0.0.1")
	m.run("dpkg --install new/*.deb; systemctl enable --now cairn-meta cairn-host cairn-device")
	m.write("/root/use", `set -e
serving() { systemctl is-active cairn-host && systemctl status cairn-host | grep 'Status: "serving"'; }
serving
echo data >/root/$1.img
cairn volume import $1-$(cut -c -8 /proc/sys/kernel/random/boot_id) /root/$1.img
serving
touch /root/$1`)
	users := []string{"pve-guests", "libvirt-guests", "kubelet"}
	for _, user := range users {
		m.write("/etc/systemd/system/"+user+".service", volumeUser)
		m.run(fmt.Sprintf("systemctl enable --now %[1]s; rm %[1]s-started", user))
	}
	reboot(m)
	for _, user := range users {
		m.run(fmt.Sprintf("ls %[1]s-stopped %[1]s-started", user))
	}
	m.run("! journalctl | grep 'ordering cycle'")
}

// Containers have no NBD devices, so a tmpfs stands in for a file system on a volume.
func TestUnitsOutlastMountsInAReboot(t *testing.T) {
	m := newNetwork(t).machine("host-1", "10.0.0.1")
	m.run(`dpkg --install new/*.deb; systemctl enable --now cairn-meta cairn-host cairn-device
		mkdir /manual /listed; mount -t tmpfs -o _netdev volume /manual
		echo 'volume /listed tmpfs _netdev' >>/etc/fstab`)
	m.await("systemctl show --property After manual.mount | grep remote-fs-pre.target")
	reboot(m)
	got := m.run(`journalctl _PID=1 --output cat |
		grep -oE '^(Unmounted manual|Mounting listed|(Stopping|Started) cairn-(host|device))' | tail -n 6 | paste -sd ,`)
	if want := "Unmounted manual,Stopping cairn-device,Stopping cairn-host,Started cairn-host,Started cairn-device,Mounting listed"; got != want {
		t.Errorf("the order is %s, want %s", got, want)
	}
}

// A machine finishes booting without a quorum, and serves once there is one. A fencing agent that
// is not configured does not count as failed.
func TestUnitsBootWithoutQuorum(t *testing.T) {
	m := newNetwork(t).machine("host-1", "10.0.0.1")
	m.run("dpkg --install new/*.deb; sed -i /^guard/d /etc/cairn/host.toml; systemctl enable cairn-host")
	reboot(m)
	m.run("systemctl status cairn-host | grep 'still starting'; systemctl start cairn-meta")
	m.await(`systemctl status cairn-host | grep 'Status: "serving"'`)
	m.run("for u in cairn-host cairn-guard; do systemctl show --property NRestarts $u | grep =0; done")
}

// The manual's firewall admits new hosts and clients to their ports and nobody else, also after a
// reboot.
func TestFirewallOfTheManual(t *testing.T) {
	n := newNetwork(t)
	m, other := n.machine("host-1", "10.0.0.1"), n.machine("other", "10.0.0.4")
	rules := fencedBlocks(t, "install.md", "Set up a firewall")[0]
	m.run(rules + rules)
	reboot(m)
	for from, want := range map[string]string{
		"10.0.0.4": "80 7100 7101 7102 7103 7110 7111 7112 7113",
		"10.0.1.4": "80 7100 7102 7103 7111 7112",
		"10.0.2.4": "80",
	} {
		m.run("ip route replace " + from + " dev eth0")
		// Nothing listens, so an admitted connection is refused, and any other times out.
		got := other.run("ip address flush eth0; ip address add " + from + `/16 dev eth0
			for p in 80 {7100..7103} {7110..7113}; do
				(timeout 3 bash -c ": </dev/tcp/10.0.0.1/$p" 2>&1 || true) | grep refused >/dev/null && echo $p &
			done | sort -n | xargs`)
		if got != want {
			t.Errorf("%s reaches the ports %s, want %s", from, got, want)
		}
	}
}

// The plugin packages install their files where Proxmox VE and Cinder look for them, and need a
// cairn that has the commands they call.
func TestPluginPackageContents(t *testing.T) {
	testenv.Programs(t, "dpkg-deb")
	version := output(t, "dpkg-deb", "--field", packageFile(t, "CAIRN_PACKAGES", "cairn_*.deb"), "Version")
	for name, want := range map[string]string{
		"cairn-proxmox": "./usr/share/perl5/PVE/Storage/Custom/CairnPlugin.pm",
		"cairn-cinder":  "./usr/lib/python3/dist-packages/cinder/volume/drivers/cairn.py",
	} {
		file := packageFile(t, "CAIRN_PACKAGES", name+"_*_all.deb")
		if out := output(t, "dpkg-deb", "--contents", file); !strings.Contains(out+"\n", " "+want+"\n") {
			t.Errorf("%s does not have %s:\n%s", name, want, out)
		}
		if out := output(t, "dpkg-deb", "--field", file, "Depends"); !strings.Contains(out, "cairn (>= "+version+")") {
			t.Errorf("%s depends on %s, not on cairn %s", name, out, version)
		}
	}
}
