package security_test

import (
	"bytes"
	"crypto/rand"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// These checks are parts of TestTenantIsolation. bob runs a command as a user of the tenant acme, and
// ok also requires that it succeeds and reveals neither the tenant zeta nor a host's name.

// hideNBDSockets moves the hosts' NBD sockets away, so that no command can reach them.
func hideNBDSockets(t *testing.T, n *testkit.Cluster) (restore func()) {
	t.Helper()
	sockets, err := filepath.Glob(filepath.Join(n.Dir, "host-*", "nbd.sock"))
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
func checkTenantMovesData(t *testing.T, n *testkit.Cluster, bob func(...string) testkit.Result, ok func(...string) string) {
	defer hideNBDSockets(t, n)()
	file, repo := filepath.Join(t.TempDir(), "in.raw"), filepath.Join(t.TempDir(), "repo")
	data := randomFile(t, file)
	ok("volume", "import", "acme.in", file)
	ok("backup", "create", "acme.in", repo)
	ok("backup", "restore", repo, "acme.in", "acme.back")
	ok("snapshot", "create", "acme.back@s")
	for _, name := range []string{"acme.in", "acme.back@s"} {
		if r := bob("volume", "export", name, "-"); r.Status != 0 || !bytes.Equal([]byte(r.Out), data) {
			t.Errorf("the export of %s has %d bytes that differ, and status %d: %s", name, len(r.Out), r.Status, r.Err)
		}
	}
}

func checkSharedImages(t *testing.T, n *testkit.Cluster, bob func(...string) testkit.Result, ok func(...string) string) {
	refused := func(want string, args ...string) {
		t.Helper()
		if r := bob(args...); r.Status != testkit.ExitFailed || !strings.Contains(r.Err, want) || strings.Contains(r.Err, "zeta") {
			t.Errorf("%v: status %d: %s", args, r.Status, r.Err)
		}
	}
	file := filepath.Join(t.TempDir(), "for-zeta.raw")
	data := randomFile(t, file)
	n.OK("image", "import", "debian", file)
	n.OK("volume", "clone", "debian@image", "zeta.clone", "--tenant", "zeta")
	n.OK("image", "share", "debian", "--tenant", "zeta")
	refused("there is no image", "vm", "create", "acme.web", "--image", "debian")

	n.OK("image", "share", "debian", "--tenant", "zeta,acme")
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

	n.OK("image", "unshare", "debian")
	refused("there is no volume", "snapshot", "clone", "debian@image", "acme.late")
	if !bytes.Equal([]byte(bob("volume", "export", "acme.copy", "-").Out), data) {
		t.Error("a disk does not have the data of its image")
	}
}

// What is hidden from a tenant is not reported as missing, silent or outdated.
func checkTenantIsNotMisled(t *testing.T, bob func(...string) testkit.Result, ok func(...string) string) {
	for _, line := range []string{"net show", "route ls", "meta ls", "store ls", "store show 00", "key ls", "host witnesses", "host drain h1", "upgrade --dry-run"} {
		r := bob(strings.Fields(line)...)
		if r.Status != testkit.ExitFailed || r.Out != "" || strings.Contains(r.Err, "\n") || !strings.Contains(r.Err, "administrator") {
			t.Errorf("cairn %s: status %d: %s %s", line, r.Status, r.Out, r.Err)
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
	if r := bob("store", "verify", file); !strings.Contains(r.Err, "holds no cairn store") {
		t.Errorf("a local file is not examined: %s", r.Err)
	}
	if out := ok("volume", "xml", "acme.v"); !strings.Contains(out, "nbd.sock") {
		t.Errorf("cairn volume xml: %s", out)
	}
	if r := bob("volume", "create", "acme.five", "--size", "4M", "--replicas", "5"); r.Status != testkit.ExitFailed || strings.Contains(r.Err, "first host") {
		t.Errorf("too many replicas: status %d: %s", r.Status, r.Err)
	}
}
