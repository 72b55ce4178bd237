package health

import (
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// The replicas that would remain without a host exclude those that are out of sync or on hosts that
// are already down.
func TestHostImpactCountsRemainingReplicas(t *testing.T) {
	host := func(name string, up bool) Host {
		return Host{Name: name, Up: up, Stores: []Store{{ID: name, State: "ok", condition: pb.StoreUsage_OK}}}
	}
	member := func(host string, inSync bool) Member { return Member{Store: host, Host: host, InSync: inSync} }
	w := &Cluster{Hosts: []Host{host("a", true), host("b", true), host("c", true), host("d", false)}, Volumes: []Volume{
		{Name: "whole", Replicas: 3, Members: []Member{member("a", true), member("b", true), member("c", true)}},
		{Name: "last", Replicas: 2, Members: []Member{member("a", true), member("b", false)}},
		{Name: "half", Replicas: 2, Members: []Member{member("a", true), member("d", true)}},
		{Name: "wide", Replicas: 2, Members: []Member{member("a", true), member("b", true), member("c", true)}},
		{Name: "elsewhere", Replicas: 1, Members: []Member{member("b", true)}},
		{Name: "empty", Replicas: 3, Holder: "a"},
		{Name: "served", Replicas: 1, Holder: "a", Members: []Member{member("b", true)}},
	}}
	want := []Without{{"last", 0, false}, {"half", 0, false}, {"wide", 1, false}, {"served", 1, true}, {"whole", 2, false}, {"empty", 3, true}}
	if got := w.Without("a", time.Now()); !slices.Equal(got, want) {
		t.Errorf("without a: %+v, want %+v", got, want)
	}
}
