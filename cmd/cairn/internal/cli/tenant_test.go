package cli

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// hostName matches a host name in output, except in a path, where a local cluster also has one.
var hostName = regexp.MustCompile(`(^|[^/])\bhost-[0-9]`)

// A tenant user manages the tenant's own volumes. Other tenants' objects give the same errors as
// objects that do not exist.
func TestTenantIsolation(t *testing.T) {
	t.Parallel()
	n := startUp(t, dir(t))
	createTwoTenants(n)
	n.fails("there is no tenant", "user", "add", "bob", "--tenant", "acne")
	bob := func(args ...string) result {
		return run(t, "env", append([]string{"HOME=" + filepath.Dir(n.dir), "XDG_CONFIG_HOME=", bin(t)}, args...)...)
	}
	ok := func(args ...string) string {
		t.Helper()
		r := bob(args...)
		if r.status != 0 || strings.Contains(r.out+r.err, "zeta") || hostName.MatchString(r.out+r.err) {
			t.Fatalf("%v: status %d: %s %s", args, r.status, r.out, r.err)
		}
		return r.out
	}
	image := filepath.Join(filepath.Dir(n.dir), "image")
	if err := os.WriteFile(image, make([]byte, 1<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	ok("login", n.ok("user", "add", "bob", "--tenant", "acme"))
	ok("volume", "import", "acme.i", image) // immediately: the hosts may not know the new user yet
	if out := n.ok("user", "ls"); !strings.Contains(out, "acme/bob") {
		t.Errorf("cairn user ls: %s", out)
	}
	ok("volume", "create", "acme.v", "--size", "64M")
	ok("volume", "attach", "acme.v")
	ok("volume", "snapshot", "acme.v", "--name", "s")
	ok("volume", "clone", "acme.v@s", "acme.w")
	ok("volume", "diff", "acme.v@s")
	ok("volume", "flatten", "acme.w")
	if out := ok("task", "ls"); !strings.Contains(out, "flatten volume acme.w  done") {
		t.Errorf("cairn task ls: %s", out)
	}
	ok("task", "show", "1")
	ok("vm", "create", "acme.vm", "--volume", "acme.w")
	if r := bob("volume", "attach", "acme.w", "--host", "host-2"); r.status != exitFailed || !strings.Contains(r.err, "only cluster operators can choose the host") {
		t.Errorf("a tenant chooses a host: status %d: %s %s", r.status, r.out, r.err)
	}
	ok("image", "import", "acme.image", image)
	ok("vm", "create", "acme.web", "--image", "acme.image")
	ok("vm", "rm", "acme.web")
	for _, list := range [][]string{{"volume", "ls"}, {"vm", "ls"}, {"volume", "snapshot", "ls"}, {"events"}, {"df"}, {"tenant", "ls"}, {"volume", "show", "acme.v"}, {"volume", "show", "gift"}} {
		if out := ok(list...); !strings.Contains(out, "acme") {
			t.Errorf("%v: %s", list, out)
		}
	}
	until(t, "events are followed", func() bool {
		follow := run(t, "timeout", "-s", "INT", "2", "env", "HOME="+filepath.Dir(n.dir), "XDG_CONFIG_HOME=", bin(t), "events", "--follow")
		if strings.Contains(follow.out, "zeta") {
			t.Errorf("cairn events --follow: %s %s", follow.out, follow.err)
		}
		return strings.Contains(follow.out, "acme.v created")
	})
	checkOthersObjectsSeemMissing(t, bob)
	if r := bob("volume", "create", "acme.big", "--size", "1G"); r.status == 0 || !strings.Contains(r.err, "tenant acme would have") {
		t.Errorf("beyond the quota: status %d: %s", r.status, r.err)
	}
	checkTenantMovesData(t, n, bob, ok)
	checkSharedImages(t, n, bob, ok)
	checkTenantIsNotMisled(t, bob, ok)
	ok("logout")
}

// checkOthersObjectsSeemMissing compares the errors for the tenant zeta's objects with those for unknown ones.
func checkOthersObjectsSeemMissing(t *testing.T, bob func(...string) result) {
	for _, ask := range [][]string{
		{"volume", "show", "X.v"}, {"volume", "attach", "X.v"}, {"volume", "attach", "X.v@s"}, {"volume", "detach", "X.v"}, {"volume", "stats", "X.v"},
		{"volume", "rm", "X.v"}, {"volume", "snapshot", "X.v", "--name", "t"}, {"volume", "clone", "X.v@s", "acme.x"}, {"volume", "export", "X.v", "/dev/null"},
		{"vm", "show", "X.vm"}, {"vm", "start", "X.vm"}, {"vm", "stop", "X.vm"}, {"vm", "rm", "X.vm"}, {"vm", "create", "acme.x", "--volume", "X.v"},
		{"image", "rm", "X.v"}, {"vm", "create", "acme.x", "--image", "X.v"},
	} {
		said := func(whom string) string {
			args := strings.Split(strings.ReplaceAll(strings.Join(ask, "\x00"), "X.", whom+"."), "\x00")
			r := bob(args...)
			if r.status != exitFailed {
				t.Errorf("%v: status %d: %s %s", args, r.status, r.out, r.err)
			}
			if hostName.MatchString(r.out + r.err) {
				t.Errorf("%v tells a host's name: %s %s", args, r.out, r.err)
			}
			return strings.ReplaceAll(r.out+r.err, whom+".", "X.")
		}
		if a, b := said("zeta"), said("nobody"); a != b {
			t.Errorf("%v: of another's %q, of one that is not there %q", ask, a, b)
		}
	}
}

// createTwoTenants gives zeta a volume and a VM, and acme a clone of that volume.
func createTwoTenants(n *localCluster) {
	n.ok("tenant", "set", "acme", "--logical", "1G")
	n.ok("volume", "create", "zeta.v", "--size", "64M", "--tenant", "zeta")
	n.ok("volume", "snapshot", "zeta.v", "--name", "s")
	n.ok("volume", "attach", "zeta.v")
	n.ok("volume", "clone", "zeta.v@s", "gift")
	n.ok("volume", "set", "gift", "--tenant", "acme")
	n.ok("vm", "create", "zeta.vm", "--volume", "zeta.v")
}
