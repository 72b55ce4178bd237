package net

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/netplane/agent"
	"github.com/cairnstore/cairn/netplane/link"
)

// The diagram has every node and link, and marks those that do not work.
func TestNetworkDiagram(t *testing.T) {
	w := &clusterops.Network{Problems: []string{}, Names: map[string]string{"b:1": "host-2", "a:1": "host-1"}, Silent: []string{"host-3"},
		Hosts: []agent.HostReport{
			{Host: "host-1", Network: &agent.Report{Links: []agent.Link{{Name: "s1", To: "spine-1", Up: true, Carrier: true}, {Name: "s2", To: "spine-2", Up: true}}},
				Paths: []link.PathState{{Peer: "b:1", Name: "stable", Alive: true, RTT: 1000}, {Peer: "b:1", Name: "spine-1", Alive: true}, {Peer: "b:1", Name: "spine-2"}}},
			{Host: "host-2", Paths: []link.PathState{{Peer: "a:1", Name: "spine-1", Alive: true}, {Peer: "a:1", Name: "spine-2"}}}}}
	w.Diagnose()
	if len(w.Problems) != 1 || !strings.HasPrefix(w.Problems[0], "link s2 of host host-1 to spine-2 is without carrier") {
		t.Errorf("problems %q", w.Problems)
	}
	header, rows := reachTable(w)
	if strings.Join(header, " ") != "FROM TO STABLE SPINE-1 SPINE-2" || len(rows) != 2 || rows[0][4] != "dead" || rows[1][2] != "-" {
		t.Errorf("%v %v", header, rows)
	}
	svg := netSVG(w)
	for _, n := range []string{">host-1<", ">host-2<", ">host-3<", ">spine-1<", ">spine-2<", `stroke="#2a2"`, `stroke="#c22"`, `stroke="#999"`} {
		if !strings.Contains(svg, n) {
			t.Errorf("the picture has no %s:\n%s", n, svg)
		}
	}
	if strings.Count(svg, "<line") != 6 {
		t.Errorf("%d links drawn", strings.Count(svg, "<line"))
	}
}

func TestOnlyAMeasuredNetworkIsHealthy(t *testing.T) {
	measured := []agent.HostReport{{Host: "a", Paths: []link.PathState{{Peer: "b:1", Name: "stable", Alive: true}}}, {Host: "b"}}
	for want, w := range map[string]*clusterops.Network{
		"the storage network is healthy": {Hosts: measured},
		"":                               {Hosts: measured, Silent: []string{"c"}},
		"there are no paths between hosts to measure":                          {Hosts: measured[1:]},
		"no problem is known, but some paths are not measured: a to c, b to c": {Hosts: append(measured, agent.HostReport{Host: "c"})},
	} {
		w.Names = map[string]string{"b:1": "b"}
		w.Diagnose()
		if got, _, _ := strings.Cut(headline(w), "\n"); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
