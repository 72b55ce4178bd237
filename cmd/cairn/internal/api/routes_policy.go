// This file defines the operations on protection policies.

package api

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
)

type setPolicy struct {
	named
	admin.SetPolicy
}

type removePolicy struct {
	named
	DropSnapshots bool `json:"-" query:"dropSnapshots" doc:"also delete the policy's snapshots"`
}

type runPolicy struct {
	named
	Names []string `json:"names,omitempty" doc:"volumes, VMs or metadata; default: all that the policy selects"`
}

var (
	seePolicies = []rpc{queryRPC(&pb.QueryRequest_Policies{Policies: &pb.PolicyQuery{}})}
	putPolicy   = []rpc{commandRPC(&pb.Command_PutPolicy{PutPolicy: &pb.PutPolicy{}})}
)

var policyOps = []op{
	get("/policies", "policies", "List the protection policies", seePolicies, fixedCommand[none]("protect", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]health.Policy, error) {
			w, err := s.Policies().List(ctx)
			if err != nil {
				return nil, err
			}
			return w.Policies, nil
		}),
	get("/recovery-points", "recoveryPoints", "List the volumes with their policies and newest good recovery points", seePolicies,
		fixedCommand[none]("protect", "ls", "--volumes", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]health.ProtectedVolume, error) {
			return s.Policies().ListVolumes(ctx)
		}),
	get("/policies/{name}", "policy", "Show a policy with its recovery points", seePolicies,
		func(in named) []string { return []string{"protect", "show", in.Name, "-o", "json"} },
		func(ctx context.Context, s *admin.Session, in named) (*health.Policy, error) {
			return s.Policies().Get(ctx, in.Name, true)
		}),
	mutate(http.MethodPost, "/policies/{name}", "setPolicy", "Create a policy, or change the given settings", putPolicy, setPolicy.command,
		func(ctx context.Context, s *admin.Session, in setPolicy) (*health.Policy, error) {
			return s.Policies().Set(ctx, in.Name, in.SetPolicy)
		}),
	mutate(http.MethodDelete, "/policies/{name}", "removePolicy", "Remove a policy; its backups stay", []rpc{commandRPC(&pb.Command_DeletePolicy{DeletePolicy: &pb.DeletePolicy{}})},
		func(in removePolicy) []string {
			return appendIf([]string{"protect", "rm", in.Name}, in.DropSnapshots, "--drop-snapshots")
		},
		func(ctx context.Context, s *admin.Session, in removePolicy) (*health.Policy, error) {
			return s.Policies().Remove(ctx, in.Name, in.DropSnapshots)
		}),
	pausePolicyOp("pause", "Pause a policy's schedule"),
	pausePolicyOp("resume", "Resume a paused policy"),
	runPolicyOp("run", "Run a policy now"),
	runPolicyOp("drill", "Test now that a policy's newest backups can be restored"),
}

func pausePolicyOp(verb, does string) op {
	return mutate(http.MethodPost, "/policies/{name}/"+verb, verb+"Policy", does, putPolicy,
		func(in named) []string { return []string{"protect", verb, in.Name} },
		func(ctx context.Context, s *admin.Session, in named) (*health.Policy, error) {
			return s.Policies().Pause(ctx, in.Name, verb == "pause")
		})
}

func runPolicyOp(verb, does string) op {
	return mutate(http.MethodPost, "/policies/{name}/"+verb, verb+"Policy", does, []rpc{commandRPC(&pb.Command_RequestRun{RequestRun: &pb.RequestRun{}})},
		func(in runPolicy) []string { return append([]string{"protect", verb, in.Name}, in.Names...) },
		func(ctx context.Context, s *admin.Session, in runPolicy) ([]health.Subject, error) {
			return s.Policies().Request(ctx, admin.RequestRuns{Policy: in.Name, Names: in.Names, Drill: verb == "drill"})
		})
}

func (in setPolicy) command() []string {
	cmd := []string{"protect", "set", in.Name}
	cmd = appendIf(cmd, in.Volumes != nil, "--volume", strings.Join(in.Volumes, ","))
	cmd = appendIf(cmd, in.VMs != nil, "--vm", strings.Join(in.VMs, ","))
	cmd = appendIf(cmd, in.Without != nil, "--without", strings.Join(in.Without, ","))
	cmd = appendIf(cmd, in.Tags != nil && len(in.Tags) == 0, "--tag", "")
	for _, name := range slices.Sorted(maps.Keys(in.Tags)) {
		cmd = append(cmd, "--tag", name+"="+in.Tags[name])
	}
	cmd = appendIf(cmd, in.Keep != nil, "--keep", health.FormatKeep(in.Keep))
	cmd = appendIf(cmd, in.KeepBackups != nil, "--keep-backups", health.FormatKeep(in.KeepBackups))
	for i, text := range []*string{in.Tenant, in.Repository, in.BackupAt, in.From, in.FromCluster} {
		if text != nil {
			cmd = append(cmd, []string{"--tenant", "--to", "--backup-at", "--from", "--from-cluster"}[i], *text)
		}
	}
	for i, seconds := range []*int64{in.EverySeconds, in.BackupEverySeconds, in.DrillEverySeconds, in.VerifyEverySeconds} {
		if seconds != nil {
			cmd = append(cmd, []string{"--every", "--backup-every", "--drill", "--verify"}[i], units.Span(time.Duration(*seconds)*time.Second))
		}
	}
	for i, on := range []*bool{in.All, in.Metadata, in.Boot} {
		if on != nil {
			cmd = append(cmd, fmt.Sprintf("%s=%t", []string{"--all", "--metadata", "--boot"}[i], *on))
		}
	}
	return cmd
}
