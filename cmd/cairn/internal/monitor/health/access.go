package health

import (
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// accessHealth reports a cluster without authentication, and metadata nodes that fail to
// authenticate.
func accessHealth(w *Cluster) (out []Finding) {
	const means = "anyone who can reach the cluster's ports has administrator access"
	switch {
	case w.Open:
		out = append(out, Finding{Severity: Info, What: "authentication is off, and traffic between hosts is not encrypted", Means: means, Next: "run `cairn secure` to start enabling it; that step disconnects no machine"})
	case w.Keys.GetMode() == keyring.Accept:
		out = append(out, Finding{Severity: Notice, What: "machines authenticate each other, but connections without credentials are still accepted", Means: means, Next: "run `cairn secure --require` to refuse them; it first lists the machines that would be disconnected"})
	}
	for _, m := range w.Meta {
		if why, wayOut := w.authProblem("meta", m.Name, m.Addr); m.State == "unreachable" && why != "" {
			out = append(out, Finding{Code: "meta-key-refused", Subject: m.Name, Severity: Warning, What: fmt.Sprintf("metadata node %s cannot authenticate: %s", m.Name, why), Next: wayOut})
		} else if m.State == "unreachable" && m.Detail != "" {
			out = append(out, Finding{Code: "meta-key-unknown", Subject: m.Name, Severity: Warning, What: fmt.Sprintf("metadata node %s cannot authenticate: %s", m.Name, m.Detail),
				Next: fmt.Sprintf("if it has lost its key, set join_token in its configuration to a token from `cairn meta token --for %s`", m.Name)})
		}
	}
	return append(out, mixedRoles(w.Keys)...)
}

// authProblem explains an unreachable machine by a failed authentication, and returns the remedy.
// It returns "" if there is no evidence of that.
func (w *Cluster) authProblem(kind, name, addrs string) (why, wayOut string) {
	if w.Keys.GetMode() != keyring.Require || name == "" {
		return "", ""
	}
	refused := func(who string) bool {
		return slices.ContainsFunc(w.Meta, func(m MetaNode) bool { return slices.Contains(m.Refused, who) })
	}
	listed := kind + "/" + name
	addr, _, _ := strings.Cut(addrs, ",")
	ip, _, err := net.SplitHostPort(addr)
	wayOut = fmt.Sprintf("to readmit it, set join_token in its configuration to the output of `cairn %s token --for %s`", kind, name)
	switch {
	case !slices.ContainsFunc(w.Keys.Keys, func(id *pb.Identity) bool { return id.Name == listed && id.RemovedUnixNs == 0 }):
		return "its key was revoked", wayOut + "; it cannot rejoin otherwise"
	case refused(listed):
		return "it presents an outdated key", "if the file system with its identity directory (normally in /var/lib/cairn) is not mounted, mount it and restart the daemon. Otherwise, " + wayOut
	case err == nil && refused(ip) && !net.ParseIP(ip).IsLoopback(): // any local process can connect from loopback
		return "a connection from its address had no valid key", "if it has lost its key: " + wayOut
	}
	return "", ""
}

// WithoutMetadata explains why no metadata node has answered a query.
func WithoutMetadata(nodes []MetaNode, err error) Finding {
	for _, m := range nodes {
		if what, next, _ := strings.Cut(m.Detail, ": "); m.State == "removed" {
			return Finding{Code: "meta-node-removed", Severity: Critical, What: what, Means: "the state of the cluster cannot be seen through this node", Next: next}
		}
	}
	return NoMetadata(err)
}
