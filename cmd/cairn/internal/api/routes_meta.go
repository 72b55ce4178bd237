// This file defines the operations on metadata nodes and versions.

package api

import (
	"cmp"
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

type newNodeToken struct {
	Replaces string `json:"for,omitempty" flag:"for" doc:"name of the dead node that the new node reuses"`
	Valid    uint32 `json:"validSeconds,omitempty" flag:"valid,seconds" doc:"lifetime of the token; default: a day"`
}

type newNode struct {
	API     string `json:"api" flag:"api" sample:"10.0.0.4:7100" doc:"API address of the new node, which must be running"`
	Replace string `json:"replace,omitempty" flag:"replace" doc:"dead node that the new node replaces"`
}

type upgradeEnd struct {
	Force bool `json:"force,omitempty" flag:"force" doc:"finish even if a host is down, runs another release, or has not passed its test of I/O"`
}

// Upgraded is the result of finishing an upgrade.
type Upgraded struct {
	StateVersion uint32 `json:"stateVersion"`
}

var makeToken = []rpc{commandRPC(&pb.Command_MakeToken{MakeToken: &pb.MakeToken{}})}

var metaOps = []op{
	get("/meta", "metaNodes", "List the metadata nodes and the leader", seeCluster, fixedCommand[none]("meta", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]health.MetaNode, error) {
			return s.MetaNodes().List(ctx), nil
		}),
	mutate(http.MethodPost, "/meta/token", "metaToken", "Create a join token for a new metadata node", makeToken, withFlags[newNodeToken]("meta token"),
		func(ctx context.Context, s *admin.Session, in newNodeToken) (*JoinToken, error) {
			token, err := s.MetaNodes().CreateToken(ctx, in.Replaces, cmp.Or(seconds(in.Valid), admin.DefaultTokenValidity))
			return &JoinToken{token}, err
		}),
	mutate(http.MethodPost, "/meta", "addMetaNode", "Add a running metadata node to the cluster", []rpc{metaRPC("AddNode")}, withFlags[newNode]("meta add"),
		func(ctx context.Context, s *admin.Session, in newNode) (none, error) {
			if err := config.CheckAddr("api", in.API); err != nil {
				return none{}, status.Errorf(status.Invalid, "%s", status.Plain(err))
			}
			ctx, cancel := context.WithTimeout(ctx, admin.MembershipWait)
			defer cancel()
			if in.Replace != "" {
				return none{}, s.MetaNodes().Replace(ctx, in.API, in.Replace)
			}
			return none{}, s.MetaNodes().Add(ctx, in.API)
		}),
	mutate(http.MethodDelete, "/meta/{name}", "removeMetaNode", "Permanently remove a metadata node", []rpc{metaRPC("RemoveNode")},
		withFlags[named]("meta remove {Name}"), byName((*admin.Session).MetaNodes, admin.MetaNodeService.Remove)),
	mutate(http.MethodPost, "/upgrade/finish", "finishUpgrade", "Enable the new release's features, and give up the rollback", []rpc{metaRPC("FinishUpgrade")}, withFlags[upgradeEnd]("upgrade finish"),
		func(ctx context.Context, s *admin.Session, in upgradeEnd) (Upgraded, error) {
			version, err := s.Cluster().FinishUpgrade(ctx, in.Force)
			return Upgraded{version}, err
		}),
}
