package bird

import (
	"strings"

	"github.com/cairnstore/cairn/netplane/topology"
)

// Deprecated: use the types in netplane/topology.
type (
	Topology = topology.Topology
	Protocol = topology.Protocol
	Node     = topology.Node
	Cable    = topology.Cable
	End      = topology.End
	BFD      = topology.BFD
)

// Deprecated: use the constants in netplane/topology.
const (
	BGP    = topology.BGP
	OSPF   = topology.OSPF
	RIP    = topology.RIP
	Static = topology.Static
)

// Route is a destination with its next hops.
//
// Deprecated: Use the routes in the Report of netplane/agent, which come from the kernel.
type Route struct {
	To   string   `json:"to"`
	From string   `json:"from"` // the session it came over
	Hops []string `json:"hops"`
}

// parseRoutes parses the output of "show route". Further paths count as next hops of the best one:
//
//	10.0.0.2/32  unicast [to_s1_4 12:00:00] * (100) [AS2i]
//		via 10.1.0.1 on s1
//	             unicast [to_s2_4 12:00:00] (100) [AS2i]
//		via 10.1.1.1 on s2
func parseRoutes(text string) (out []Route) {
	for line := range strings.Lines(text) {
		f := strings.Fields(line)
		switch {
		case len(f) >= 2 && f[0] == "Table":
		case len(f) >= 3 && strings.Contains(f[0], "/"):
			out = append(out, Route{To: f[0], From: strings.TrimPrefix(f[2], "[")})
		case len(f) >= 4 && f[0] == "via" && len(out) > 0:
			r := &out[len(out)-1]
			r.Hops = append(r.Hops, strings.Join(f[:4], " "))
		}
	}
	return out
}
