package packaging_test

import "testing"

// nodeStatus returns the user, the groups and the capabilities of the metadata node, if all its
// threads agree.
func (m *machine) nodeStatus() string {
	m.t.Helper()
	return m.run(`pid=$(systemctl show --property MainPID --value cairn-meta)
		field() { sed -n "s/^$1://p" /proc/$pid/task/*/status | xargs -n 1 | sort -u; }
		echo $(id -nu $(field Uid)) $(getent group $(field Gid) $(field Groups) | cut -d : -f 1) $(field CapPrm | sed 's/^0*/0/')`)
}

func (m *machine) wantNode(want string) {
	m.t.Helper()
	if got := m.nodeStatus(); got != want {
		m.t.Fatalf("the node runs as %q, want %q\n%s", got, want, m.run("journalctl -u cairn-meta | tail"))
	}
}

// The node has no privileges and reaches none of the host's files, and operators reach none of the node's.
func TestMetadataNodeIsUnprivileged(t *testing.T) {
	m := newNetwork(t).machine("host-1", "10.0.0.1")
	m.run(`dpkg --install new/*.deb; systemctl enable --now cairn-meta cairn-host
		head -c 1M /dev/urandom >data; cairn volume import v data --encrypt; cairn volume attach v`)
	m.wantNode("cairn cairn-meta 0")
	m.run("systemd-analyze security --offline=true --threshold=30 /usr/lib/systemd/system/cairn-meta.service")
	const asNode, asOperator = "setpriv --reuid cairn --regid cairn-meta --clear-groups", "setpriv --reuid cairn --regid cairn --init-groups"
	for who, paths := range map[string]string{
		asNode:     `/etc/cairn /run/cairn /run/cairn-operators /var/lib/cairn \( -name meta -o -name meta-1 -o -name operator \) -prune -o`,
		asOperator: "/etc/cairn /var/lib/cairn/meta /var/lib/cairn/identity",
	} {
		if got := m.run(`cd /; find ` + paths + ` ! -type l -print | while read -r f; do
				if ` + who + ` sh -c '[ -w "$0" ] || { [ -f "$0" ] && [ -r "$0" ]; }' "$f"; then echo "$f"; fi
			done`); got != "" {
			t.Errorf("%s can open:\n%s", who, got)
		}
	}
	m.run("cairn meta token; runuser -u cairn -- cairn volume ls | grep '^v '; ! runuser -u cairn -- cairn meta token")

	// The API writes a VM's seed, although the node cannot open the host's NBD socket.
	m.run(`cairn image import base data; token=$(cairn api token ann --role operator)
		body='{"name":"web","image":"base","userData":"#cloud-config"}'
		exec 3<>/dev/tcp/127.0.0.1/7103
		printf '%s\r\n' 'POST /api/v1/vms HTTP/1.0' 'Host: 127.0.0.1' "Authorization: Bearer $token" 'Content-Type: application/json' "Content-Length: ${#body}" '' >&3
		printf %s "$body" >&3; cat <&3
		cairn volume export web-seed - | grep -ac '#cloud-config'`)

	// Root's offline commands leave files that the node can use.
	m.run(`cairn volume detach v; cairn meta backup saved; systemctl stop cairn-host.socket cairn-host cairn-guard cairn-meta
		mv /var/lib/cairn/meta /var/lib/cairn/meta.old; cairn meta restore saved --config /etc/cairn/meta.toml
		systemctl start cairn-meta cairn-host`)
	m.await("cairn volume trust --all")
	m.await("cairn volume export v - --no-encrypt | cmp - data")
	m.wantNode("cairn cairn-meta 0")
	m.run("cairn host set-address 10.0.0.1; cairn --meta 127.0.0.1:7100 meta ls")
	m.await("cairn volume export v - --no-encrypt | cmp - data")
	m.wantNode("cairn cairn-meta 0")
	reboot(m)
	m.run("journalctl -u cairn-meta | grep 'the machine is shutting down'")
}

// A node of the last release with its own directory, a privileged port and a certificate that only
// root can read keeps working. What its user could not do keeps it root, and the status says why.
func TestUpgradeKeepsUnusualNodeWorking(t *testing.T) {
	m := newNetwork(t).machine("host-1", "10.0.0.1")
	renew := func(name string) string {
		return "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=" + name + " -keyout /srv/tls/key -out /srv/tls/cert\n"
	}
	serves := func(name string) string {
		return "openssl s_client -connect 127.0.0.1:443 </dev/null | grep 'subject=.*" + name + "'\n"
	}
	m.run(`dpkg --install old/*.deb; mkdir -m 700 /srv/tls /srv/private
		sed -i 's,^dir .*,dir = "/srv/private/node",; s,^http .*,http = "127.0.0.1:443"\nhttp_cert = "/srv/tls/cert"\nhttp_key = "/srv/tls/key",' /etc/cairn/meta.toml
		` + renew("first") + "systemctl enable --now cairn-meta cairn-host")
	m.await("cairn volume create v --size 1G")
	m.run("dpkg --install new/*.deb\n" + serves("first"))
	m.await("cairn status | grep 'meta-1 runs as root.*chmod o+x /srv/private'")

	m.run("chmod o+x /srv/private; systemctl restart cairn-meta\n" + serves("first") + renew("second") + serves("second"))
	m.wantNode("cairn cairn-meta 0400")
	m.await("cairn volume ls | grep '^v '")
	m.run("! cairn status | grep 'runs as root'")

	m.run("dpkg --install old/*.deb")
	m.await("cairn volume create w --size 1G")
	m.run(`dpkg --install new/*.deb; mkdir -m 700 /srv/backups
		sed -i '1i http_backups = "/srv/backups"' /etc/cairn/meta.toml; systemctl restart cairn-meta`)
	m.await("cairn volume ls | grep '^w '; cairn status | grep 'meta-1 runs as root: http_backups'")
}
