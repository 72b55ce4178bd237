package backupops

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
)

// A restore gives up thick provisioning first, then the failure domain, then the replica count, and
// never what the user has asked for, the key or the tenant.
func TestRestoreChoices(t *testing.T) {
	for _, c := range []struct {
		r    volumeops.CreateVolume
		was  backup.VolumeSettings
		want string // domain, replicas, thick
	}{
		{volumeops.CreateVolume{}, backup.VolumeSettings{}, "host 0 false"},
		{volumeops.CreateVolume{}, backup.VolumeSettings{Replicas: 1, Domain: "host"}, "host 1 false"},
		{volumeops.CreateVolume{WrappedBy: "k", Tenant: "acme"}, backup.VolumeSettings{Replicas: 3, Domain: "rack", Thick: true},
			"rack 3 true, rack 3 false, host 3 true, host 3 false, host 0 true, host 0 false"},
		{volumeops.CreateVolume{Replicas: 2}, backup.VolumeSettings{Replicas: 5, Domain: "zone"}, "zone 2 false, host 2 false"},
	} {
		var got []string
		for _, v := range restoreChoices(c.r, c.was) {
			if got = append(got, fmt.Sprintf("%s %d %t", v.Domain, v.Replicas, v.Thick)); v.WrappedBy != c.r.WrappedBy || v.Tenant != c.r.Tenant {
				t.Errorf("%+v is restored as %+v", c.was, v)
			}
		}
		if strings.Join(got, ", ") != c.want {
			t.Errorf("%+v: tries %q, want %s", c.was, got, c.want)
		}
	}
}
