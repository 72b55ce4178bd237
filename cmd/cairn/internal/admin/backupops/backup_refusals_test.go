package backupops

import (
	"testing"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestMisspeltTenantGetsNoVolume(t *testing.T) {
	s, c := admintest.WithFixedCluster(t, &pb.QueryReply{Tenants: []*pb.Tenant{{Name: "acme", WrappedBy: "acme"}, {Name: "free"}}})
	create := func(tenant string) error {
		_, err := volumeops.Volumes(s).Create(t.Context(), volumeops.CreateVolume{Name: "v", SizeBytes: 1 << 20, Tenant: tenant})
		return err
	}
	c.Refused("no tenant acem", create("acem"))
	_, err := Backups(s).restoredVolume(t.Context(), RestoreBackup{Tenant: new("acem")}, backup.VolumeSettings{})
	c.Refused("no tenant acem", err)
	for _, tenant := range []string{"acme", "free", ""} {
		c.Accepted(create(tenant))
	}
}
