// This file changes the membership of the metadata cluster.

package clusterops

import (
	"context"
	"slices"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// CreateNodeToken describes a join token for a metadata node.
type CreateNodeToken struct {
	request.Acts

	Replaces     string `json:"for,omitempty" flag:"for" doc:"name of the dead node that the new node reuses"`
	ValidSeconds uint32 `json:"validSeconds,omitempty" flag:"valid,seconds" default:"24h" doc:"lifetime of the token"`
}

// CreateToken creates a single-use join token for a metadata node.
func (s MetaNodeService) CreateToken(ctx context.Context, r CreateNodeToken) (string, error) {
	return userops.Security(s.Session).JoinToken(ctx, &pb.MakeToken{Name: keyring.AnyMeta + r.Replaces, Uses: 1, ValidSeconds: int64(r.ValidSeconds)})
}

// AddNode describes a new metadata node.
type AddNode struct {
	request.Creates `unless:"replace"`

	API     string `json:"api" flag:"api,required" sample:"10.0.0.4:7100" doc:"API address of the new node, which must be running"`
	Replace string `json:"replace,omitempty" flag:"replace" doc:"dead node that the new node replaces"`
}

// Validate checks what needs no cluster.
func (r AddNode) Validate() error {
	if err := config.CheckAddr("--api", r.API); err != nil {
		return status.Errorf(status.Invalid, "%s", status.Plain(err))
	}
	return nil
}

// Add adds a metadata node that is waiting to join.
func (s MetaNodeService) Add(ctx context.Context, r AddNode) error {
	if err := r.Validate(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, MembershipWait)
	defer cancel()
	if r.Replace != "" {
		return s.Replace(ctx, r.API, r.Replace)
	}
	if s.IfNotExists() {
		return s.Observe(ctx, admin.Object{Kind: "metadata node", Name: r.API}, func() error { return s.Add(ctx, r) })
	}
	nodes, err := s.Meta.AddNode(ctx, r.API)
	if err == nil {
		s.reportQuorum(nodes)
	}
	return err
}

// RemoveNode names the metadata node to remove.
type RemoveNode struct {
	request.Removes `kind:"metadata node"`

	Name string `json:"-" path:"name" doc:"name"`
}

// Remove permanently removes a metadata node.
func (s MetaNodeService) Remove(ctx context.Context, r RemoveNode) error {
	nodes, err := s.Meta.RemoveNode(ctx, r.Name)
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

func init() { admin.ObjectKinds["metadata node"] = admin.ObjectKind{Read: readMetaNode} }

func readMetaNode(ctx context.Context, s *admin.Session, name string) (any, error) {
	all, err := s.Meta.Members(ctx)
	n, err := admin.FirstThat(all, err, func(n *pb.NodeReply) bool { return slices.Contains([]string{n.Name, n.Id, n.Addr}, name) })
	return []string{n.GetId(), n.GetAddr(), n.GetRole()}, err
}
