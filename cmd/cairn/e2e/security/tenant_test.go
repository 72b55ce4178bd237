package security_test

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// hostName matches a host name in output, except in a path, where a local cluster also has one.
var hostName = regexp.MustCompile(`(^|[^/])\bhost-[0-9]`)

// A tenant user manages the tenant's own volumes. Other tenants' objects give the same errors as
// objects that do not exist.
func TestTenantIsolation(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t))
	createTwoTenants(n)
	n.Fails("there is no tenant", "user", "add", "bob", "--tenant", "acne")
	bob := func(args ...string) testkit.Result {
		return testkit.Run(t, "env", append([]string{"HOME=" + n.Beside(""), "XDG_CONFIG_HOME=", testkit.Binary(t)}, args...)...)
	}
	ok := func(args ...string) string {
		t.Helper()
		r := bob(args...)
		if r.Status != 0 || strings.Contains(r.Out+r.Err, "zeta") || hostName.MatchString(r.Out+r.Err) {
			t.Fatalf("%v: status %d: %s %s", args, r.Status, r.Out, r.Err)
		}
		return r.Out
	}
	image := n.Beside("image")
	if err := os.WriteFile(image, make([]byte, 1<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	ok("login", n.OK("user", "add", "bob", "--tenant", "acme"))
	ok("volume", "import", "acme.i", image) // immediately: the hosts may not know the new user yet
	if out := n.OK("user", "ls"); !strings.Contains(out, "acme/bob") {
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
	if r := bob("volume", "attach", "acme.w", "--host", "host-2"); r.Status != testkit.ExitFailed || !strings.Contains(r.Err, "only cluster operators can choose the host") {
		t.Errorf("a tenant chooses a host: status %d: %s %s", r.Status, r.Out, r.Err)
	}
	ok("image", "import", "acme.image", image)
	ok("vm", "create", "acme.web", "--image", "acme.image")
	ok("vm", "rm", "acme.web")
	for _, list := range [][]string{{"volume", "ls"}, {"vm", "ls"}, {"volume", "snapshot", "ls"}, {"events"}, {"df"}, {"tenant", "ls"}, {"volume", "show", "acme.v"}, {"volume", "show", "gift"}} {
		if out := ok(list...); !strings.Contains(out, "acme") {
			t.Errorf("%v: %s", list, out)
		}
	}
	testkit.Until(t, "events are followed", func() bool {
		follow := testkit.Run(t, "timeout", "-s", "INT", "2", "env", "HOME="+n.Beside(""), "XDG_CONFIG_HOME=", testkit.Binary(t), "events", "--follow")
		if strings.Contains(follow.Out, "zeta") {
			t.Errorf("cairn events --follow: %s %s", follow.Out, follow.Err)
		}
		return strings.Contains(follow.Out, "acme.v created")
	})
	checkOthersObjectsSeemMissing(t, bob)
	if r := bob("volume", "create", "acme.big", "--size", "1G"); r.Status == 0 || !strings.Contains(r.Err, "tenant acme would have") {
		t.Errorf("beyond the quota: status %d: %s", r.Status, r.Err)
	}
	checkTenantMovesData(t, n, bob, ok)
	checkSharedImages(t, n, bob, ok)
	checkTenantIsNotMisled(t, bob, ok)
	ok("logout")
}

// checkOthersObjectsSeemMissing compares the errors for the tenant zeta's objects with those for unknown ones.
func checkOthersObjectsSeemMissing(t *testing.T, bob func(...string) testkit.Result) {
	for _, ask := range [][]string{
		{"volume", "show", "X.v"}, {"volume", "attach", "X.v"}, {"volume", "attach", "X.v@s"}, {"volume", "detach", "X.v"}, {"volume", "stats", "X.v"},
		{"volume", "rm", "X.v"}, {"volume", "snapshot", "X.v", "--name", "t"}, {"volume", "clone", "X.v@s", "acme.x"}, {"volume", "export", "X.v", "/dev/null"},
		{"vm", "show", "X.vm"}, {"vm", "start", "X.vm"}, {"vm", "stop", "X.vm"}, {"vm", "rm", "X.vm"}, {"vm", "create", "acme.x", "--volume", "X.v"},
		{"image", "rm", "X.v"}, {"vm", "create", "acme.x", "--image", "X.v"},
	} {
		said := func(whom string) string {
			args := strings.Split(strings.ReplaceAll(strings.Join(ask, "\x00"), "X.", whom+"."), "\x00")
			r := bob(args...)
			if r.Status != testkit.ExitFailed {
				t.Errorf("%v: status %d: %s %s", args, r.Status, r.Out, r.Err)
			}
			if hostName.MatchString(r.Out + r.Err) {
				t.Errorf("%v tells a host's name: %s %s", args, r.Out, r.Err)
			}
			return strings.ReplaceAll(r.Out+r.Err, whom+".", "X.")
		}
		if a, b := said("zeta"), said("nobody"); a != b {
			t.Errorf("%v: of another's %q, of one that is not there %q", ask, a, b)
		}
	}
}

// createTwoTenants gives zeta a volume and a VM, and acme a clone of that volume.
func createTwoTenants(n *testkit.Cluster) {
	n.OK("tenant", "set", "acme", "--logical", "1G")
	n.OK("tenant", "create", "zeta")
	n.OK("volume", "create", "zeta.v", "--size", "64M", "--tenant", "zeta")
	n.OK("volume", "snapshot", "zeta.v", "--name", "s")
	n.OK("volume", "attach", "zeta.v")
	n.OK("volume", "clone", "zeta.v@s", "gift")
	n.OK("volume", "set", "gift", "--tenant", "acme")
	n.OK("vm", "create", "zeta.vm", "--volume", "zeta.v")
}
