package clusterops

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestUpgradeNamesTheChangesThatApply(t *testing.T) {
	if got := comingChanges(&health.Cluster{Volumes: []health.Volume{{Name: "plain", Domain: "host"}}}, nil, "fifo"); len(got) > 0 {
		t.Errorf("a cluster that meets none is told %q", got)
	}
	c := admintest.OneGuest("", 1)
	got := strings.Join(comingChanges(&health.Cluster{
		Volumes: []health.Volume{{Name: "secret", Key: "default", Domain: "rack"}, {Name: "db", Tags: map[string]string{volumeops.RestoredFrom: "db@1"}, Client: "laptop"},
			{Name: "debian", Tags: map[string]string{volumeops.ImageTag: "debian.raw"}, Holder: "h"}},
		Hosts:      []health.Host{{Name: "h", Stores: []health.Store{{}}, VMsOpen: "no namespaces"}},
		Tenants:    []health.Tenant{{Name: "acme", Key: "acme"}, {Name: "free"}},
		VMs:        append(c.Vms, &pb.VM{Name: "bare"}),
		Protection: &health.Protection{Policies: []health.Policy{{Name: "nightly", Missing: []string{"volume gone"}}, {Name: "whole"}}},
	}, []backupops.Repository{{Name: "nas"}, {Name: "vault", Encrypted: true}, {Name: "theirs", ReadOnly: true}}, "priority"), "\n") + "\n"
	for _, want := range []string{"encrypted volumes (secret)", "back up to them: nas\n", "--abandon", "does not exist (nightly)", "originals (db)", "images (debian)",
		"machine (db)", "have that label: h\n", "have keys: acme\n", "--timeout", "not preempted", "isolate QEMU (h)", "TPM (web)"} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is missing from\n%s", want, got)
		}
	}
}
