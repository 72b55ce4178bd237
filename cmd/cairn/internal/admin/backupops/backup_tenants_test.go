package backupops

import (
	"cmp"
	"crypto/rand"
	"errors"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestTenantsRepositoryHasOnlyThePresentTenantsBackups(t *testing.T) {
	owner := repoOwner{"acme", FormerTenant{"here", 100}}
	for what, c := range map[string]struct {
		tenant, cluster string
		cut             int64
		want            bool
	}{
		"its own":                 {"acme", "here", 101, true},
		"a former tenant's":       {"acme", "here", 100, false},
		"from an unknown cluster": {"acme", "", 99, false},
		"from another cluster":    {"acme", "there", 99, true},
		"another tenant's":        {"beta", "here", 101, false},
	} {
		x := &backup.Index{Settings: &backup.VolumeSettings{Tenant: c.tenant}, ClusterUUID: c.cluster, CutUnixNs: c.cut}
		if owner.has(x) != c.want || !(repoOwner{}).has(x) {
			t.Errorf("%s: %t", what, owner.has(x))
		}
	}
}

func TestFirstBackupSharesNothingWithAnotherTenant(t *testing.T) {
	ctx := t.Context()
	repo, err := backup.Init(ctx, backup.NewMemStorage(false, time.Now()).Direct(), backup.InitOptions{})
	if err != nil {
		t.Fatal(err)
	}
	repo.Simulate(time.Now, rand.Text)
	for id, tenant := range []string{"", "acme", "beta"} {
		x := &backup.Index{Volume: "of-" + cmp.Or(tenant, "none"), VolumeID: uint64(id + 1), ID: "1", Settings: &backup.VolumeSettings{Tenant: tenant}}
		if err := errors.Join(repo.Begin(ctx, x), repo.Create(ctx, x, nil, nil, nil, func(int64) {})); err != nil {
			t.Fatal(err)
		}
	}
	image := map[string]string{state.ImageTag: ""}
	for what, c := range map[string]struct {
		restoredFrom string
		origin       *pb.Volume
		want         string
	}{
		"its own backup":           {"of-acme@1", nil, "of-acme@1"},
		"another tenant's backup":  {"of-beta@1", nil, ""},
		"its own origin":           {"", &pb.Volume{Id: 2, Name: "of-acme"}, "of-acme@1"},
		"a shared image":           {"", &pb.Volume{Id: 1, Name: "of-none", Tags: image}, "of-none@1"},
		"an image's former name":   {"", &pb.Volume{Id: 9, Name: "of-none", Tags: image}, ""},
		"an administrator's disk":  {"", &pb.Volume{Id: 1, Name: "of-none"}, ""},
		"another tenant's volumes": {"", &pb.Volume{Id: 3, Name: "of-beta", Tags: image}, ""},
	} {
		o := backupSource{v: &pb.Volume{Tags: map[string]string{volumeops.RestoredFrom: c.restoredFrom}}}
		if got, err := o.sourceBackup(ctx, repo, repoOwner{tenant: "acme"}, c.origin); err != nil || got != c.want {
			t.Errorf("%s: %q, %v", what, got, err)
		}
	}
}
