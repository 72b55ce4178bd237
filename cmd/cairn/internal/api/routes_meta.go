// This file defines the operations on metadata nodes and versions.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/pb"
)

// Upgraded is the result of finishing an upgrade.
type Upgraded struct {
	_ struct{} `doc:"the result of finishing an upgrade"`

	StateVersion uint32 `json:"stateVersion" doc:"the state version now in use"`
}

var makeToken = []rpc{commandRPC(&pb.Command_MakeToken{MakeToken: &pb.MakeToken{}})}

var metaOps = []op{
	get("/meta", "metaNodes", "List the metadata nodes and the leader", seeCluster, fixedCommand[none]("meta", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]health.MetaNode, error) {
			return clusterops.MetaNodes(s).List(ctx), nil
		}),
	mutate(http.MethodPost, "/meta/token", "metaToken", "Create a join token for a new metadata node", makeToken,
		withFlags[clusterops.CreateNodeToken]("meta token"),
		func(ctx context.Context, s *admin.Session, in clusterops.CreateNodeToken) (*JoinToken, error) {
			token, err := clusterops.MetaNodes(s).CreateToken(ctx, in)
			return &JoinToken{Token: token}, err
		}),
	mutate(http.MethodPost, "/meta", "addMetaNode", "Add a running metadata node to the cluster", []rpc{metaRPC("AddNode")},
		withFlags[clusterops.AddNode]("meta add"), do(clusterops.MetaNodes, clusterops.MetaNodeService.Add)),
	mutate(http.MethodDelete, "/meta/{name}", "removeMetaNode", "Permanently remove a metadata node", []rpc{metaRPC("RemoveNode")},
		withFlags[clusterops.RemoveNode]("meta remove {Name}"), do(clusterops.MetaNodes, clusterops.MetaNodeService.Remove)),
	mutate(http.MethodPost, "/upgrade/finish", "finishUpgrade", "Enable the new release's features, and give up the rollback", []rpc{metaRPC("FinishUpgrade")}, withFlags[clusterops.FinishUpgrade]("upgrade finish"),
		func(ctx context.Context, s *admin.Session, in clusterops.FinishUpgrade) (Upgraded, error) {
			version, err := clusterops.Cluster(s).FinishUpgrade(ctx, in)
			return Upgraded{StateVersion: version}, err
		}),
}
