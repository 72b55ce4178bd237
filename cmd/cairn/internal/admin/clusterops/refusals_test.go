package clusterops

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestLastCopyOfAKeyIsNotForgottenUnasked(t *testing.T) {
	host := func(name string, keys ...string) *pb.HostState {
		h := &pb.Host{Name: name, Wraps: map[string]string{"default": "1"}}
		for _, k := range keys {
			h.Wraps[k] = "2"
		}
		return &pb.HostState{Host: h}
	}
	s, c := admintest.WithFixedCluster(t, &pb.QueryReply{
		Hosts: []*pb.HostState{host("a", "acme"), host("b", "old"), host("c", "gone"), host("d", "unused")},
		Volumes: []*pb.Volume{{Id: 1, Name: "v", WrappedBy: "acme"}, {Id: 2, Name: "w", WrappedBy: "default", Layers: []*pb.Layer{{Keys: []string{"old"}}}},
			{Id: 3, Name: "x", WrappedBy: "gone", DeletedUnixNs: 1}},
		Repositories: []*pb.Repository{{Name: "nas", Encrypted: true}}})
	for host, volume := range map[string]string{"a": "v", "b": "w", "c": "x"} {
		c.Refused("volume "+volume+" is lost", Hosts(s).Remove(t.Context(), RemoveHost{Name: host}))
	}
	c.Accepted(Hosts(s).Remove(t.Context(), RemoveHost{Name: "a", ForgetKey: true}))
	c.Accepted(Hosts(s).Remove(t.Context(), RemoveHost{Name: "d"}))
	c.Refused("--forget-key", backupops.Repositories(s).Remove(t.Context(), backupops.RemoveRepository{Name: "nas"}))
	c.Accepted(backupops.Repositories(s).Remove(t.Context(), backupops.RemoveRepository{Name: "nas", ForgetKey: true}))
}

func TestUpgradeNamesVMsThatNeedBootDirs(t *testing.T) {
	s, _ := admintest.WithFixedCluster(t, &pb.QueryReply{Vms: []*pb.VM{{Name: "a", Kernel: "/boot/k"}, {Name: "b", Kernel: "/boot/k", PublicBoot: true},
		{Name: "c", Kernel: "/var/lib/cairn/boot/k", PublicBoot: true}}})
	said := ""
	s.Say = func(format string, args ...any) { said += fmt.Sprintf(format, args...) }
	if err := (&upgrader{Session: s}).warnOfBootFiles(t.Context()); err != nil || !strings.Contains(said, "administrator: b;") {
		t.Errorf("said %q: %v", said, err)
	}
}
