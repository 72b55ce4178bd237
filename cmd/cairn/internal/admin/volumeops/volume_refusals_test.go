package volumeops

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestRacksNeedLabels(t *testing.T) {
	host := func(name string, labels map[string]string) *pb.HostState {
		return &pb.HostState{Host: &pb.Host{Name: name, Labels: labels}, Stores: []*pb.StoreState{{Store: &pb.Store{Id: make([]byte, 16)}}}}
	}
	s, c := admintest.WithFixedCluster(t, &pb.QueryReply{Hosts: []*pb.HostState{host("a", map[string]string{"rack": "1", "zone": "1"}), host("b", map[string]string{"zone": "2"})}})
	create := func(domain string, replicas uint32) error {
		_, err := Volumes(s).Create(t.Context(), CreateVolume{Name: "v", SizeBytes: 1 << 20, Domain: domain, Replicas: replicas})
		return err
	}
	c.Refused("no rack label: b", create("rack", 0))
	c.Accepted(create("rack", 1))
	c.Accepted(create("zone", 2))
}

func TestRekeyOfAFirstDiskEncryptsItsVMsSecrets(t *testing.T) {
	s, c := admintest.WithFixedCluster(t, admintest.OneGuest("", 1))
	s.TaskOptions.Detach = true
	for volume, want := range map[string]string{"os": "tpm seed os", "data": "data"} {
		err := Volumes(s).Rekey(t.Context(), RekeyVolume{Name: volume})
		var got []string
		for _, cmd := range c.Take() {
			got = append(got, strings.TrimPrefix(cmd.GetCreateTask().GetTask().GetSummary(), "rekey volume "))
		}
		if !errors.As(err, new(*admin.Detached)) || strings.Join(got, " ") != want {
			t.Errorf("%s: rekeyed %v, want %s: %v", volume, got, want, err)
		}
	}
}

func TestImageIsSharedWithAllOnlyOnRequest(t *testing.T) {
	s, c := admintest.WithFixedCluster(t, &pb.QueryReply{Volumes: []*pb.Volume{{Name: "i", Tags: map[string]string{ImageTag: "file"}, Layers: []*pb.Layer{{Name: ImageSnapshot}}}}})
	c.Refused("--all", Images(s).Share(t.Context(), ShareImage{Name: "i"}))
	c.Refused("either", Images(s).Share(t.Context(), ShareImage{Name: "i", All: true, Tenants: []string{"acme"}}))
	if op := c.Accepted(Images(s).Share(t.Context(), ShareImage{Name: "i", All: true})).GetShareImage(); !slices.Equal(op.Tenants, []string{state.AllTenants}) {
		t.Errorf("shared with %v", op.Tenants)
	}
}
