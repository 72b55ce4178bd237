package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
)

// The limits of a tenant and the minimum undelete period bind a real user of a new cluster.
func TestTenantUserMeetsLimitsAndRetention(t *testing.T) {
	t.Parallel()
	c := startUp(t, dir(t), "--hosts", "1", "--meta-nodes", "1")
	c.ok("tenant", "set", "acme", "--encrypt", "--volumes", "4", "--snapshots", "1", "--vms", "1", "--iops", "5000", "--bandwidth", "200M")
	u := c.loggedIn("bob", "--tenant", "acme")
	image := filepath.Join(filepath.Dir(u.dir), "source")
	if err := os.WriteFile(image, []byte(strings.Repeat("data", 1<<18)), 0o600); err != nil {
		t.Fatal(err)
	}
	u.want("", "volume", "import", "acme.a", image)
	u.want("", "volume", "snapshot", "acme.a", "--name", "s")
	u.checkTenantKey(image)
	u.checkTenantLimits()
	u.checkRetention()
}

func (u quotaTenant) checkTenantKey(image string) {
	for _, args := range [][]string{
		{"volume", "create", "acme.x", "--size", "4M"}, {"volume", "clone", "acme.a@s", "acme.x"}, {"volume", "import", "acme.x", image}, {"volume", "rekey", "acme.a"},
	} {
		if r := u.as(append(args, "--encrypt=globex")...); r.status == 0 || !strings.Contains(r.err, "can be encrypted only with key default") || strings.Contains(r.err, "globex") {
			u.t.Errorf("%v: status %d: %s", args, r.status, r.err)
		}
	}
	u.want("", "volume", "rekey", "acme.a")
	u.ok("volume", "import", "gift", image)
	u.ok("volume", "set", "gift", "--tenant", "acme")
	until(u.t, "the transferred volume has the tenant's key", func() bool {
		v := decodeJSON[health.Volume](u.t, u.ok("volume", "show", "gift", "-o", "json"))
		return v.Key == "default" && !v.Rekeying && !strings.Contains(u.ok("task", "ls"), "running")
	})
	u.ok("volume", "rm", "gift", "--now")
}

func (u quotaTenant) checkTenantLimits() {
	u.ok("volume", "set", "acme.a", "--iops", "100")
	u.want("", "volume", "clone", "acme.a@s", "acme.b")
	u.want("over its quota of 1", "volume", "snapshot", "acme.b", "--name", "s")
	u.want("over its quota of 4", "volume", "create", "acme.c", "acme.d", "acme.e", "--size", "4M")
	x := decodeJSON[[]health.Tenant](u.t, u.as("tenant", "ls", "-o", "json").out)[0]
	if x.Volumes != 2 || x.VolumeQuota != 4 || x.Snapshots != 1 || x.VMCountQuota != 1 || x.MaxIOPS != 5000 || x.Key != "default" {
		u.t.Errorf("the tenant is listed as %+v", x)
	}
	if out := u.ok("volume", "show", "acme.b"); !strings.Contains(out, "limit 100 IOPS, 200 MiB/s") {
		u.t.Errorf("the clone's limits: %s", out)
	}
	u.ok("tenant", "set", "acme", "--bandwidth", "0")
	if out := u.ok("volume", "show", "acme.a"); !strings.Contains(out, "limit 100 IOPS, 0 B/s") {
		u.t.Errorf("the volume has kept its tenant's limit: %s", out)
	}
}

func (u quotaTenant) checkRetention() {
	kept := func(args ...string) {
		u.t.Helper()
		if r := u.as(args...); r.status != 0 || !strings.Contains(r.err, "minimum undelete period") {
			u.t.Fatalf("%v: status %d: %s", args, r.status, r.err)
		}
	}
	u.want("may not do this", "volume", "retention", "--minimum", "0")
	u.want("", "volume", "create", "acme.c", "--size", "128M")
	kept("volume", "resize", "acme.c", "--size", "64M", "--discard-tail", "--keep", "0s")
	u.want("minimum undelete period", "volume", "undo-shrink", "acme.c", "--forget")
	u.ok("volume", "undo-shrink", "acme.c")
	u.ok("volume", "resize", "acme.c", "--size", "64M", "--discard-tail", "--keep", "0s")
	u.ok("volume", "resize", "acme.c", "--size", "128M")

	kept("volume", "rm", "acme.b", "--now")
	u.want("", "snapshot", "rm", "acme.a@s")
	kept("volume", "rm", "acme.a", "--now")
	u.ok("volume", "undelete", "acme.a")
	u.ok("volume", "undelete", "acme.b")
	if !strings.HasPrefix(string(u.image("acme.b")), "datadata") {
		u.t.Error("the undeleted clone has lost its data")
	}
	if r := decodeJSON[admin.Retention](u.t, u.ok("volume", "retention", "--minimum", "0", "-o", "json")); r.MinimumSeconds != 0 {
		u.t.Errorf("the period is %+v", r)
	}
	u.want("", "volume", "rm", "acme.c", "--now")
	u.fails("there is no deleted volume", "volume", "undelete", "acme.c")
}
