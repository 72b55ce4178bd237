package admin

import (
	"testing"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestMisspeltTenantGetsNoVolume(t *testing.T) {
	s, c := WithFixedCluster(t, &pb.QueryReply{Tenants: []*pb.Tenant{{Name: "acme", WrappedBy: "acme"}, {Name: "free"}}})
	create := func(tenant string) error {
		_, err := Volumes(s).Create(t.Context(), CreateVolume{Name: "v", SizeBytes: 1 << 20, Tenant: tenant})
		return err
	}
	c.Refused("no tenant acem", create("acem"))
	_, err := Backups(s).restoredVolume(t.Context(), RestoreBackup{Tenant: new("acem")}, backup.VolumeSettings{})
	c.Refused("no tenant acem", err)
	for _, tenant := range []string{"acme", "free", ""} {
		c.Accepted(create(tenant))
	}
}
