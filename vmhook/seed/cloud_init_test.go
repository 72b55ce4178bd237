package seed

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// bootScript boots cloud-init on an overlay of a small Debian, in namespaces without a network or
// any disk. Its arguments are the directory of the overlay and that of the Debian. It prints
// the state of the guest.
const bootScript = `cd "$1"
mkdir -p work root
mount -t overlay overlay -o "lowerdir=$2,upperdir=disk,workdir=work" root
for dir in run dev tmp; do mount -t tmpfs tmpfs root/$dir; done
mknod -m 666 root/dev/null c 1 3; mknod -m 666 root/dev/urandom c 1 9
mount -t proc -o ro proc root/proc; mount -t sysfs -o ro sysfs root/sys
ip link add eth0 address 02:00:00:00:00:01 type veth peer name eth1 address 02:00:00:00:00:02
exec chroot root sh -ec '
mkdir /run/cloud-init; echo "datasource_list: [NoCloud]" >/run/cloud-init/cloud.cfg
for stage in "init --local" init "modules --mode config" "modules --mode final"; do cloud-init $stage >&2; done
/usr/libexec/netplan/generate >&2
grep -s "" /ran /home/cloud/.ssh/authorized_keys /run/systemd/network/*.network
passwd -S cloud
cat /etc/ssh/ssh_host_ed25519_key.pub'
`

const guestConfig = `datasource_list: [NoCloud]
disable_network_activation: true
ssh_deletekeys: true
ssh_genkeytypes: [ed25519]
cloud_init_modules: [users-groups, ssh]
cloud_config_modules: [runcmd]
cloud_final_modules: [scripts-user]
users: [default]
system_info:
  distro: debian
  default_user: {name: cloud, lock_passwd: true}
  network: {renderers: [netplan]}
`

// bootCloudInit runs bootScript, and returns the guest's state and cloud-init's messages.
func bootCloudInit(t *testing.T, dir, debian string) (state, log string) {
	t.Helper()
	var stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), "unshare", "--mount", "--net", "--uts", "--ipc", "--pid", "--fork", "--kill-child", "sh", "-ec", bootScript, "boot", dir, debian)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v\n%s", err, &stderr)
	}
	return strings.TrimSpace(string(out)), stderr.String()
}

// The real cloud-init applies each change at the next boot, and nothing else.
func TestLongCloudInitAppliesOnlyTheChange(t *testing.T) {
	testenv.Long(t)
	testenv.Root(t)
	testenv.Programs(t, "unshare", "ip")
	debian := os.Getenv("CAIRN_CLOUD_INIT")
	if debian == "" {
		testenv.Missing(t, "CAIRN_CLOUD_INIT, the directory of a Debian with cloud-init and netplan")
	}
	dir := t.TempDir()
	write := func(name, text string) {
		name = filepath.Join(dir, "disk", name)
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	write("usr/local/bin/udevadm", "#!/bin/sh\n") // no udev runs here
	write("etc/cloud/cloud.cfg", guestConfig)
	write("etc/ssh/ssh_host_ed25519_key", "of the image")
	write("etc/ssh/ssh_host_ed25519_key.pub", "of the image")
	runs := func(word string) *[]byte {
		data := []byte("#cloud-config\nruncmd: ['echo -n " + word + ", >>/ran', 'usermod -p x cloud']\n")
		return &data
	}
	card := func(mac, addr, gateway string, mtu uint32) *[]Card {
		return &[]Card{{Name: "nic0", MAC: "02:00:00:00:00:" + mac, Addrs: []string{addr}, Gateways: []string{gateway}, MTU: mtu}}
	}
	img := carryOut(nil, Seed{Instance: "web-1", Hostname: "web", Keys: []string{key}, UserData: *runs("a")}.Fill(), nil)
	hostKey := "of the image"
	for _, boot := range []struct {
		what       string
		changes    []Change
		has, lacks []string
		newHostKey bool
	}{
		{"a change before the first boot", []Change{{Cards: card("01", "10.0.0.5/24", "10.0.0.1", 0)}},
			[]string{"/ran:a,\n", "anna", "Address=10.0.0.5/24", "Gateway=10.0.0.1", "cloud P"}, []string{"OnLink"}, true},
		{"another NIC", []Change{{Cards: card("02", "203.0.113.9/32", "192.0.2.1", 1400)}},
			[]string{"/ran:a,\n", "anna", ":02\n", "Address=203.0.113.9/32", "Gateway=192.0.2.1", "GatewayOnLink=true", "MTUBytes=1400", "cloud P"}, []string{"10.0.0.5"}, false},
		{"another key, then another address", []Change{{Keys: &[]string{otherKey}}, {Cards: card("02", "10.0.0.6/24", "10.0.0.1", 0)}},
			[]string{"/ran:a,\n", "bob", "10.0.0.6", "cloud P"}, []string{"anna"}, false},
		{"the first key again, and other user data", []Change{{Keys: &[]string{key}}, {UserData: runs("b")}}, []string{"/ran:a,b,\n", "anna"}, []string{"bob"}, false},
		{"no change", nil, []string{"/ran:a,b,\n", "anna"}, nil, false},
		{"a clone, changed before its first boot", []Change{{Identity: "copy-1"}, {Keys: &[]string{otherKey}}}, []string{"/ran:a,b,b,\n", "bob"}, []string{"anna"}, true},
	} {
		for _, c := range boot.changes {
			img = renewed(t, img, c)
		}
		files := contents(t, img)
		for _, name := range []string{"meta-data", "user-data", "vendor-data", "network-config"} {
			write("var/lib/cloud/seed/nocloud/"+name, files[name])
		}
		state, log := bootCloudInit(t, dir, debian)
		for _, text := range boot.has {
			if !strings.Contains(state, text) {
				t.Errorf("after %s, the guest lacks %q", boot.what, text)
			}
		}
		for _, text := range boot.lacks {
			if strings.Contains(state, text) {
				t.Errorf("after %s, the guest has %q", boot.what, text)
			}
		}
		last := hostKey
		if hostKey = state[strings.LastIndexByte(state, '\n')+1:]; (hostKey != last) != boot.newHostKey {
			t.Errorf("after %s, the host key %q is %q", boot.what, last, hostKey)
		}
		if t.Failed() {
			t.Fatalf("%s\n%s", state, log)
		}
	}
}
