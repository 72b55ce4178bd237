package config

import (
	"context"
	"net/netip"
	"strings"
	"testing"
)

func TestHostNameOnLoopbackIsReported(t *testing.T) {
	hosts := map[string]string{"node1": "127.0.1.1", "node2": "10.0.0.2", "both": "::1 10.0.0.1", "localhost": "127.0.0.1"}
	resolve := func(_ context.Context, name string) (addrs []netip.Addr) {
		for a := range strings.FieldsSeq(hosts[name]) {
			addrs = append(addrs, netip.MustParseAddr(a))
		}
		return addrs
	}
	for _, c := range []struct{ own, peer, want string }{
		{"node1", "node2", "node1 (api) resolves to the loopback address 127.0.1.1 here, which node2"},
		{"node1", "localhost", ""},
		{"node1", "unknown", ""},
		{"both", "node2", ""},
		{"node2", "node2", ""},
	} {
		got := strings.Join(onLoopback(resolve, []listener{{"api", c.own + ":1"}, {"guard", ""}}, []string{c.own + ":1", c.peer + ":1"}), "; ")
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s with the peer %s: %q", c.own, c.peer, got)
		}
	}
}

func TestCheckHereReportsLoopback(t *testing.T) {
	node := &MetaNode{API: "localhost:7100", Raft: "localhost:7101", Peers: []Peer{{ID: "meta-2", API: "192.0.2.2:7100"}}}
	host := &Host{Dir: t.TempDir(), Data: "localhost:7200", Control: "localhost:7201", Meta: []string{"192.0.2.2:7100"}}
	for _, problems := range [][]string{node.here(), host.Here()} {
		if !strings.Contains(strings.Join(problems, "; "), "loopback") {
			t.Errorf("%q", problems)
		}
	}
}
