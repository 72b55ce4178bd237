package health

import (
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// accessHealth finds who gets in and should not, and metadata nodes that should and do not.
func accessHealth(w *Cluster) (out []Finding) {
	const means = "whoever reaches the cluster's ports is its administrator"
	switch {
	case w.Open:
		out = append(out, Finding{Severity: Info, What: "nobody is asked for a key, and what hosts say to each other is not encrypted", Means: means, Next: "`cairn secure` begins to change that, and cuts nobody off"})
	case w.Keys.GetMode() == keyring.Accept:
		out = append(out, Finding{Severity: Notice, What: "machines show each other their keys, and who has none still gets in", Means: means, Next: "`cairn secure --require` ends that, and names who would be cut off"})
	}
	for _, m := range w.Meta {
		if why, wayOut := w.keyTrouble("meta", m.Name, m.Addr); m.State == "unreachable" && why != "" {
			out = append(out, Finding{Severity: Warning, What: fmt.Sprintf("metadata node %s is not let in: %s", m.Name, why), Next: wayOut})
		} else if m.State == "unreachable" && m.Detail != "" {
			out = append(out, Finding{Severity: Warning, What: fmt.Sprintf("metadata node %s is not let in: %s", m.Name, m.Detail),
				Next: fmt.Sprintf("if it has lost its key, put a token of `cairn meta token --for %s` into its configuration as join_token", m.Name)})
		}
	}
	return out
}

// keyTrouble says whether its key keeps a machine away that does not answer; "": nothing points to that.
func (w *Cluster) keyTrouble(kind, name, addrs string) (why, wayOut string) {
	if w.Keys.GetMode() != keyring.Require || name == "" {
		return "", ""
	}
	refused := func(who string) bool {
		return slices.ContainsFunc(w.Meta, func(m MetaNode) bool { return slices.Contains(m.Refused, who) })
	}
	listed := kind + "/" + name
	addr, _, _ := strings.Cut(addrs, ",")
	ip, _, err := net.SplitHostPort(addr)
	wayOut = fmt.Sprintf("what `cairn %s token --for %s` prints lets it come back, as join_token of its configuration", kind, name)
	switch {
	case !slices.ContainsFunc(w.Keys.Keys, func(id *pb.Identity) bool { return id.Name == listed && id.RemovedUnixNs == 0 }):
		return "it was shut out", wayOut + "; without that it stays away for good"
	case refused(listed):
		return "it shows one of its earlier keys", wayOut
	case err == nil && refused(ip) && !net.ParseIP(ip).IsLoopback(): // there it may be anybody
		return "somebody at its address has no key", "if it has lost its own, " + wayOut
	}
	return "", ""
}

// WithoutMetadata explains why no metadata node has answered a query.
func WithoutMetadata(nodes []MetaNode, err error) Finding {
	for _, m := range nodes {
		if what, next, _ := strings.Cut(m.Detail, ": "); m.State == "removed" {
			return Finding{Severity: Critical, What: what, Means: "the state of the cluster cannot be seen through this node", Next: next}
		}
	}
	return NoMetadata(err)
}
