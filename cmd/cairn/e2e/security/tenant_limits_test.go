package security_test

import (
	"os"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// The limits of a tenant and the minimum undelete period bind a real user of a new cluster.
func TestTenantUserMeetsLimitsAndRetention(t *testing.T) {
	t.Parallel()
	c := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	c.OK("tenant", "create", "acme", "--encrypt")
	if out := c.OK("tenant", "set", "acme", "--no-encrypt", "-o", "json"); strings.Contains(out, "default") {
		t.Errorf("the tenant keeps its key: %s", out)
	}
	c.OK("tenant", "set", "acme", "--encrypt", "--volumes", "4", "--snapshots", "1", "--vms", "1", "--iops", "5000", "--bandwidth", "200M")
	u := c.LoggedIn("bob", "--tenant", "acme")
	image := u.Beside("source")
	if err := os.WriteFile(image, []byte(strings.Repeat("data", 1<<18)), 0o600); err != nil {
		t.Fatal(err)
	}
	u.Want("", "volume", "import", "acme.a", image)
	u.Want("", "volume", "snapshot", "acme.a", "--name", "s")
	checkTenantKey(u, image)
	checkTenantLimits(u)
	checkRetention(u)
}

func checkTenantKey(u testkit.User, image string) {
	for _, args := range [][]string{
		{"volume", "create", "acme.x", "--size", "4M"}, {"volume", "clone", "acme.a@s", "acme.x"}, {"volume", "import", "acme.x", image}, {"volume", "rekey", "acme.a"},
	} {
		if r := u.As(append(args, "--encrypt=globex")...); r.Status == 0 || !strings.Contains(r.Err, "can be encrypted only with key default") || strings.Contains(r.Err, "globex") {
			u.T.Errorf("%v: status %d: %s", args, r.Status, r.Err)
		}
	}
	u.Want("", "volume", "rekey", "acme.a")
	u.OK("volume", "import", "gift", image)
	u.OK("volume", "set", "gift", "--tenant", "acme")
	testkit.Until(u.T, "the transferred volume has the tenant's key", func() bool {
		v := testkit.Decode[health.Volume](u.T, u.OK("volume", "show", "gift", "-o", "json"))
		return v.Key == "default" && !v.Rekeying && !strings.Contains(u.OK("task", "ls"), "running")
	})
	u.OK("volume", "rm", "gift", "--now")
}

func checkTenantLimits(u testkit.User) {
	u.OK("volume", "set", "acme.a", "--iops", "100")
	u.Want("", "volume", "clone", "acme.a@s", "acme.b")
	u.Want("over its quota of 1", "volume", "snapshot", "acme.b", "--name", "s")
	u.Want("over its quota of 4", "volume", "create", "acme.c", "acme.d", "acme.e", "--size", "4M")
	x := testkit.Decode[[]health.Tenant](u.T, u.As("tenant", "ls", "-o", "json").Out)[0]
	if x.Volumes != 2 || x.VolumeQuota != 4 || x.Snapshots != 1 || x.VMCountQuota != 1 || x.MaxIOPS != 5000 || x.Key != "default" {
		u.T.Errorf("the tenant is listed as %+v", x)
	}
	if out := u.OK("volume", "show", "acme.b"); !strings.Contains(out, "limit 100 IOPS, 200 MiB/s") {
		u.T.Errorf("the clone's limits: %s", out)
	}
	u.OK("tenant", "set", "acme", "--bandwidth", "0")
	if out := u.OK("volume", "show", "acme.a"); !strings.Contains(out, "limit 100 IOPS, 0 B/s") {
		u.T.Errorf("the volume has kept its tenant's limit: %s", out)
	}
}

func checkRetention(u testkit.User) {
	kept := func(args ...string) {
		u.T.Helper()
		if r := u.As(args...); r.Status != 0 || !strings.Contains(r.Err, "minimum undelete period") {
			u.T.Fatalf("%v: status %d: %s", args, r.Status, r.Err)
		}
	}
	u.Want("may not do this", "volume", "retention", "--minimum", "0")
	u.Want("", "volume", "create", "acme.c", "--size", "128M")
	kept("volume", "resize", "acme.c", "--size", "64M", "--discard-tail", "--keep", "0s")
	u.Want("minimum undelete period", "volume", "undo-shrink", "acme.c", "--forget")
	u.OK("volume", "undo-shrink", "acme.c")
	u.OK("volume", "resize", "acme.c", "--size", "64M", "--discard-tail", "--keep", "0s")
	u.OK("volume", "resize", "acme.c", "--size", "128M")

	kept("volume", "rm", "acme.b", "--now")
	u.Want("", "snapshot", "rm", "acme.a@s")
	kept("volume", "rm", "acme.a", "--now")
	u.OK("volume", "undelete", "acme.a")
	u.OK("volume", "undelete", "acme.b")
	if !strings.HasPrefix(string(u.Image("acme.b")), "datadata") {
		u.T.Error("the undeleted clone has lost its data")
	}
	if r := testkit.Decode[volumeops.Retention](u.T, u.OK("volume", "retention", "--minimum", "0", "-o", "json")); r.MinimumSeconds != 0 {
		u.T.Errorf("the period is %+v", r)
	}
	u.Want("", "volume", "rm", "acme.c", "--now")
	u.Fails("there is no deleted volume", "volume", "undelete", "acme.c")
}
