package cli

import (
	"bytes"
	"crypto/rand"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// These checks are parts of TestTenantIsolation. bob runs a command as a user of the tenant acme, and
// ok also requires that it succeeds and reveals neither the tenant zeta nor a host's name.

// hideNBDSockets moves the hosts' NBD sockets away, so that no command can reach them.
func hideNBDSockets(t *testing.T, n *localCluster) (restore func()) {
	t.Helper()
	sockets, err := filepath.Glob(filepath.Join(n.dir, "host-*", "nbd.sock"))
	if err != nil || len(sockets) == 0 {
		t.Fatalf("found the sockets %v: %v", sockets, err)
	}
	rename := func(from, to string) {
		for _, s := range sockets {
			if err := os.Rename(s+from, s+to); err != nil {
				t.Fatal(err)
			}
		}
	}
	rename("", ".hidden")
	return func() { rename(".hidden", "") }
}

func randomFile(t *testing.T, path string) []byte {
	t.Helper()
	data := []byte(strings.Repeat(rand.Text(), 1<<16))[:1<<20]
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	return data
}

// Imports, exports, backups and restores need only a login.
func checkTenantMovesData(t *testing.T, n *localCluster, bob func(...string) result, ok func(...string) string) {
	defer hideNBDSockets(t, n)()
	file, repo := filepath.Join(t.TempDir(), "in.raw"), filepath.Join(t.TempDir(), "repo")
	data := randomFile(t, file)
	ok("volume", "import", "acme.in", file)
	ok("backup", "create", "acme.in", repo)
	ok("backup", "restore", repo, "acme.in", "acme.back")
	ok("snapshot", "create", "acme.back@s")
	for _, name := range []string{"acme.in", "acme.back@s"} {
		if r := bob("volume", "export", name, "-"); r.status != 0 || !bytes.Equal([]byte(r.out), data) {
			t.Errorf("the export of %s has %d bytes that differ, and status %d: %s", name, len(r.out), r.status, r.err)
		}
	}
}

func checkSharedImages(t *testing.T, n *localCluster, bob func(...string) result, ok func(...string) string) {
	refused := func(want string, args ...string) {
		t.Helper()
		if r := bob(args...); r.status != exitFailed || !strings.Contains(r.err, want) || strings.Contains(r.err, "zeta") {
			t.Errorf("%v: status %d: %s", args, r.status, r.err)
		}
	}
	file := filepath.Join(t.TempDir(), "for-zeta.raw")
	data := randomFile(t, file)
	n.ok("image", "import", "debian", file)
	n.ok("volume", "clone", "debian@image", "zeta.clone", "--tenant", "zeta")
	n.ok("image", "share", "debian", "--tenant", "zeta")
	refused("there is no image", "vm", "create", "acme.web", "--image", "debian")

	n.ok("image", "share", "debian", "--tenant", "zeta,acme")
	ok("vm", "create", "acme.shared", "--image", "debian", "--cdrom", "debian")
	ok("vm", "clone", "acme.shared", "acme.copy")
	if out := ok("image", "ls", "-o", "json"); !strings.Contains(out, `"debian"`) || !strings.Contains(out, `"acme.shared"`) {
		t.Errorf("cairn image ls: %s", out)
	}
	if out := ok("volume", "show", "acme.shared"); !strings.Contains(out, "debian@image") {
		t.Errorf("cairn volume show: %s", out)
	}
	refused("only shared", "image", "rm", "debian")
	refused("may not do this", "image", "unshare", "debian")
	refused("there is no volume", "volume", "attach", "debian")

	n.ok("image", "unshare", "debian")
	refused("there is no volume", "snapshot", "clone", "debian@image", "acme.late")
	if !bytes.Equal([]byte(bob("volume", "export", "acme.copy", "-").out), data) {
		t.Error("a disk does not have the data of its image")
	}
}

// What is hidden from a tenant is not reported as missing, silent or outdated.
func checkTenantIsNotMisled(t *testing.T, bob func(...string) result, ok func(...string) string) {
	for _, line := range []string{"net show", "route ls", "meta ls", "store ls", "store show 00", "key ls", "host witnesses", "host drain h1", "upgrade --dry-run"} {
		r := bob(strings.Fields(line)...)
		if r.status != exitFailed || r.out != "" || strings.Contains(r.err, "\n") || !strings.Contains(r.err, "administrator") {
			t.Errorf("cairn %s: status %d: %s %s", line, r.status, r.out, r.err)
		}
	}
	if out := ok("host", "ls"); strings.Contains(out, "0 B") {
		t.Errorf("cairn host ls: %s", out)
	}
	if out := ok("host", "show", "h1"); !strings.Contains(out, "acme.in") || strings.Contains(out, "0 B") {
		t.Errorf("cairn host show: %s", out)
	}
	file := filepath.Join(t.TempDir(), "store")
	randomFile(t, file)
	if r := bob("store", "verify", file); !strings.Contains(r.err, "holds no cairn store") {
		t.Errorf("a local file is not examined: %s", r.err)
	}
	if out := ok("volume", "xml", "acme.v"); !strings.Contains(out, "nbd.sock") {
		t.Errorf("cairn volume xml: %s", out)
	}
	if r := bob("volume", "create", "acme.five", "--size", "4M", "--replicas", "5"); r.status != exitFailed || strings.Contains(r.err, "first host") {
		t.Errorf("too many replicas: status %d: %s", r.status, r.err)
	}
}
