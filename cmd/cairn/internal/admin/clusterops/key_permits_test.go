package clusterops

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestUsualKeysIgnoreAnotherKeyOfTheSameName(t *testing.T) {
	cluster := map[string]string{"default": "d", "acme": "a", "shared": "s"}
	rep := &pb.QueryReply{KeyFingerprints: cluster, Hosts: []*pb.HostState{
		{Host: &pb.Host{Name: "right", Wraps: cluster}},
		{Host: &pb.Host{Name: "wrong", Wraps: map[string]string{"default": "x", "acme": "x", "shared": "s"}}},
		{Host: &pb.Host{Name: "without", Wraps: map[string]string{"acme": "a", "shared": "s"}}},
	}}
	for host, want := range map[string]string{"": "default shared", "right": "acme default shared", "wrong": "default shared", "without": "acme shared"} {
		if got := strings.Join(usualKeys(rep, host), " "); got != want {
			t.Errorf("host %q gets %q, want %q", host, got, want)
		}
	}
}
