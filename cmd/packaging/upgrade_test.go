package packaging_test

import (
	"fmt"
	"strings"
	"testing"
)

const (
	toNew = " 'dpkg --install new/*.deb'"
	toOld = " 'dpkg --install old/*.deb'"
)

// A release that does not start is undone without waiting for --timeout, which is longer than limit.
func TestUpgradeUndoesAReleaseThatDoesNotStart(t *testing.T) {
	m := newNetwork(t).machine("host-1", "10.0.0.1")
	m.run("dpkg --install old/*.deb; systemctl enable --now cairn-meta cairn-host; dpkg-deb -x new/*.deb new; head -c 4M /dev/urandom >data")
	m.await("cairn store ls | grep -w ok")
	m.run("cairn volume import v data")
	undone := func(args string) {
		t.Helper()
		if out, err := m.try("new/usr/bin/cairn upgrade " + args); err == nil || !strings.Contains(out, "--undo has restored") {
			t.Fatalf("cairn upgrade %s: %v\n%s", args, err, out)
		}
		m.run("cairn volume export v - | cmp - data")
	}
	for _, unit := range []string{"cairn-meta", "cairn-host"} {
		fault := "/etc/systemd/system/" + unit + ".service.d/fault.conf"
		m.write(fault, "[Service]\nExecStartPre=+sh -c '! cmp /usr/bin/cairn /root/new/usr/bin/cairn'\n")
		undone("--exec" + toNew + " --undo" + toOld)
		m.run("rm " + fault)
	}
	m.run("new/usr/bin/cairn upgrade --exec" + toNew)
	m.write("/etc/systemd/system/cairn-host.service.d/fault.conf", "[Service]\nExecStartPre=+cmp /usr/bin/cairn /root/new/usr/bin/cairn\n")
	undone("rollback --exec" + toOld + " --undo" + toNew)
}

// Without authentication, a host serves only its own machine, so I/O is tested through the local one.
func TestLongUpgradeWithoutAuthentication(t *testing.T) {
	c := newCluster(t, 3)
	for i, m := range c.host {
		m.run(fmt.Sprintf(`dpkg --install old/*.deb
			for kind in meta host; do
				cairn config sample $kind.toml | sed '1,/^\[/ { s/= "10.0.0.1:/= "10.0.0.%d:/; s/"\(meta\|host\)-1"/"\1-%[1]d"/ }
					s/^size = .*/size = "1G"/' >/etc/cairn/$kind.toml
			done
			systemctl enable --now cairn-meta cairn-host`, i))
	}
	c.awaitHealthy()
	c.admin.await("test $(cairn store ls | grep -cw ok) = 3")
	p := follow(t, "upgrade.md", "Upgrade")
	p.next(c.admin, "dpkg-deb")
	if out := p.next(c.admin, "upgrade"); !strings.Contains(out, "I/O is tested through host-1") || strings.Contains(out, "warning") {
		t.Error("I/O was not tested")
	}
}
