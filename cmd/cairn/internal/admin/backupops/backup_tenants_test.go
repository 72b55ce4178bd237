package backupops

import (
	"testing"

	"github.com/cairnstore/cairn/chunk/backup"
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
