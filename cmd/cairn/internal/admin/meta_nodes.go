// This file changes the membership of the metadata cluster.

package admin

import (
	"context"
	"slices"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// CreateToken creates a single-use join token for a metadata node. If replaces is set, the new
// node may take the name of that dead node.
func (s MetaNodeService) CreateToken(ctx context.Context, replaces string, valid time.Duration) (string, error) {
	return s.Security().joinToken(ctx, &pb.MakeToken{Name: keyring.AnyMeta + replaces, Uses: 1, ValidSeconds: units.Seconds(valid)})
}

// Add adds the metadata node that is waiting at the address api.
func (s MetaNodeService) Add(ctx context.Context, api string) error {
	nodes, err := s.Meta.AddNode(ctx, api)
	if err == nil {
		s.reportQuorum(nodes)
	}
	return err
}

// Remove permanently removes a metadata node.
func (s MetaNodeService) Remove(ctx context.Context, name string) error {
	nodes, err := s.Meta.RemoveNode(ctx, name)
	if err == nil {
		s.reportQuorum(nodes)
	}
	return err
}

// Replace adds the node at api in place of the named one, and reports whether a node was removed.
func (s MetaNodeService) Replace(ctx context.Context, api, name string) error {
	before, err := s.Meta.Members(ctx)
	if err != nil {
		return err
	}
	after, err := s.Meta.ReplaceNode(ctx, api, name)
	if err != nil {
		return err
	}
	gone := func(n *pb.NodeReply) bool {
		return !slices.ContainsFunc(after, func(m *pb.NodeReply) bool { return m.Id == n.Id })
	}
	if slices.ContainsFunc(before, gone) {
		s.Say("metadata node %s has been removed", name)
	} else {
		s.Say("the node at %s is already a member: no node was removed", api)
	}
	s.reportQuorum(after)
	return nil
}

// reportQuorum reports the number of voting nodes and how many failures they tolerate.
func (s MetaNodeService) reportQuorum(nodes []*pb.NodeReply) {
	voters, silent := 0, 0
	for _, n := range nodes {
		if n.Role != "voter" {
			continue
		}
		if voters++; n.State == "unreachable" {
			silent++
			s.Say("metadata node %s is unreachable at %s", n.Name, n.Addr)
		}
	}
	s.Say("%s; %d may fail without losing the quorum", units.Count(voters, "voting metadata node"), max(0, (voters-1)/2-silent))
	if voters%2 == 0 {
		s.Say("an even number of nodes tolerates no more failures than one node fewer: add or remove a node")
	}
}

// MembershipWait is the timeout for adding or removing a node, which may have to catch up first.
const MembershipWait = 2 * time.Minute
