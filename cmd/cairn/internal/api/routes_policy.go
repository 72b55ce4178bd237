// This file defines the operations on protection policies.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/pb"
)

var (
	seePolicies = []rpc{queryRPC(&pb.QueryRequest_Policies{Policies: &pb.PolicyQuery{}})}
	putPolicy   = []rpc{commandRPC(&pb.Command_PutPolicy{PutPolicy: &pb.PutPolicy{}})}
)

var policyOps = []op{
	get("/policies", "policies", "List the protection policies", seePolicies, fixedCommand[none]("protect", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]health.Policy, error) {
			w, err := backupops.Policies(s).List(ctx)
			if err != nil {
				return nil, err
			}
			return w.Policies, nil
		}),
	get("/recovery-points", "recoveryPoints", "List the volumes with their policies and newest good recovery points", seePolicies,
		fixedCommand[none]("protect", "ls", "--volumes", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]health.ProtectedVolume, error) {
			return backupops.Policies(s).ListVolumes(ctx)
		}),
	get("/policies/{name}", "policy", "Show a policy with its recovery points", seePolicies,
		func(in named) []string { return []string{"protect", "show", in.Name, "-o", "json"} },
		func(ctx context.Context, s *admin.Session, in named) (*health.Policy, error) {
			return backupops.Policies(s).Get(ctx, in.Name, true)
		}),
	mutate(http.MethodPost, "/policies/{name}", "setPolicy", "Create a policy, or change the given settings", putPolicy,
		withFlags[backupops.SetPolicy]("protect set {Name}"), call(backupops.Policies, backupops.PolicyService.Set)),
	mutate(http.MethodDelete, "/policies/{name}", "removePolicy", "Remove a policy; its backups stay", []rpc{commandRPC(&pb.Command_DeletePolicy{DeletePolicy: &pb.DeletePolicy{}})},
		withFlags[backupops.RemovePolicy]("protect rm {Name}"), call(backupops.Policies, backupops.PolicyService.Remove)),
	pausePolicyOp("pause", "Pause a policy's schedule"),
	pausePolicyOp("resume", "Resume a paused policy"),
	runPolicyOp("run", "Run a policy now"),
	runPolicyOp("drill", "Test now that a policy's newest backups can be restored"),
}

func pausePolicyOp(verb, does string) op {
	return mutate(http.MethodPost, "/policies/{name}/"+verb, verb+"Policy", does, putPolicy,
		func(in named) []string { return []string{"protect", verb, in.Name} },
		func(ctx context.Context, s *admin.Session, in named) (*health.Policy, error) {
			return backupops.Policies(s).Pause(ctx, in.Name, verb == "pause")
		})
}

func runPolicyOp(verb, does string) op {
	return mutate(http.MethodPost, "/policies/{name}/"+verb, verb+"Policy", does, []rpc{commandRPC(&pb.Command_RequestRun{RequestRun: &pb.RequestRun{}})},
		withFlags[backupops.RequestRuns]("protect "+verb+" {Policy} {Names}"),
		func(ctx context.Context, s *admin.Session, in backupops.RequestRuns) ([]health.Subject, error) {
			in.Drill = verb == "drill"
			return backupops.Policies(s).Request(ctx, in)
		})
}
