package clusterops

import (
	"slices"
	"testing"

	"github.com/cairnstore/cairn/netplane/agent"
	"github.com/cairnstore/cairn/netplane/link"
)

// A link without carrier is reported once, as a cut. A missing link is no cut, and must be reported too.
func TestDiagnoseReportsMissingLink(t *testing.T) {
	w := &Network{Hosts: []agent.HostReport{{Host: "h", Network: &agent.Report{
		Links:    []agent.Link{{Name: "b", To: "spine", Up: true}},
		Problems: []string{"link x does not exist", "link b is without carrier; 2 routes have next hops that depend on it"},
	}}}}
	want := []string{"network of host h: link x does not exist", "link b of host h to spine is without carrier; its traffic uses other paths"}
	if w.Diagnose(); !slices.Equal(w.Problems, want) {
		t.Errorf("problems %q, want %q", w.Problems, want)
	}
}

func TestDiagnoseReportsMTUMismatch(t *testing.T) {
	type paths = []link.PathState
	to := func(peer string, packet, mtu int) link.PathState {
		return link.PathState{Peer: peer, Name: "stable", Alive: true, Packet: packet, MTU: mtu}
	}
	const lost = ": packets of 1500 bytes pass, but those of 9000 bytes, which the hosts use, are lost"
	for name, c := range map[string]struct {
		a, b, c paths
		want    []string
	}{
		"one port": {paths{to("b", 9000, 9000), to("c", 1500, 9000)}, paths{to("c", 1500, 9000)}, paths{to("a", 1500, 9000)},
			[]string{"MTU mismatch between c and a, b" + lost}},
		"all ports": {paths{to("b", 1500, 9000), to("c", 1500, 9000)}, paths{to("c", 1500, 9000)}, paths{to("a", 1500, 9000)},
			[]string{"MTU mismatch between 3 pairs of hosts, such as a and b" + lost}},
		"a host with a lower MTU": {paths{to("c", 1400, 9000)}, nil, paths{to("a", 1450, 1450)}, nil},
		"a probe lost by chance":  {paths{to("c", 1500, 9000)}, nil, paths{to("a", 9000, 9000)}, nil},
		"an older version":        {paths{to("c", 1500, 0)}, nil, paths{to("a", 1500, 0)}, nil},
		"no probes":               {},
	} {
		w := &Network{Names: map[string]string{"a": "a", "b": "b", "c": "c"},
			Hosts: []agent.HostReport{{Host: "a", Paths: c.a}, {Host: "b", Paths: c.b}, {Host: "c", Paths: c.c}}}
		if w.Diagnose(); !slices.Equal(w.Problems, c.want) {
			t.Errorf("%s: problems %q, want %q", name, w.Problems, c.want)
		}
	}
}
