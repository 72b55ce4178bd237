package state

import (
	"crypto/sha256"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

// A tenant can have users only while it exists.
func TestTenantUsersNeedTenant(t *testing.T) {
	c := newCluster(t)
	c.raise(6)
	secret := sha256.Sum256([]byte("x"))
	invite := func(name string) *pb.Result {
		return c.do(&pb.Command{Op: &pb.Command_MakeToken{MakeToken: &pb.MakeToken{SecretSha256: secret[:], Uses: 1, ValidSeconds: 9, Name: name, Role: "tenant"}}})
	}
	for _, name := range []string{"acme", "a.b"} {
		c.ok(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: name, LogicalQuotaBytes: 1 << 40}}})
	}
	for name, why := range map[string]string{
		"tenant/nobody/bob": "no tenant", "tenant//bob": "no tenant", "tenant/a.b/bob": "a dot", "tenant/acme/": "not a valid user name", "tenant/acme/b/c": "not a valid user name", "user/acme/bob": "not \"user",
	} {
		if res := invite(name); !strings.Contains(res.Detail, why) {
			t.Errorf("a token for %s: %q, want %q", name, res.Detail, why)
		}
	}
	if res := invite("tenant/acme/bob"); res.Status != 0 {
		t.Fatal(res.Detail)
	}
	remove := &pb.Command{Op: &pb.Command_RemoveTenant{RemoveTenant: &pb.RemoveTenant{Tenant: "acme"}}}
	if res := c.do(remove); !strings.Contains(res.Detail, "acme/bob can still access") {
		t.Errorf("a tenant with people is removed: %q", res.Detail)
	}
	c.ok(&pb.Command{Op: &pb.Command_RevokeToken{RevokeToken: &pb.RevokeToken{}}})
	c.ok(remove)
}
