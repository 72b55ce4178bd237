package api

import (
	"context"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// table lists all operations except logins, streams and reading tasks. Nothing else is exposed. Permission
// to run an operation follows from the cluster calls that it makes.
var table = slices.Concat(clusterOps, volumeOps, snapshotOps, backupOps, repositoryOps, vmOps, vmCreateOps, networkOps, imageOps, vmSnapshotOps, vmBackupOps, inPlaceOps, policyOps, standbyOps, hostOps, taskOps,
	storeOps, hostDeviceOps, metaOps, notifyOps, placementOps, routingOps, securityOps, tenantOps, userOps, vmControlOps, volumeSettingOps, volumeRescueOps, []op{uploadImage})

// Cluster calls that several operations require.
var (
	seeCluster = []rpc{queryRPC(&pb.QueryRequest_Cluster{Cluster: true})}
	seeVolumes = []rpc{queryRPC(&pb.QueryRequest_Volumes{Volumes: true})}
	seeVMs     = []rpc{queryRPC(&pb.QueryRequest_Vms{Vms: true})}
	seeTenants = []rpc{queryRPC(&pb.QueryRequest_Tenants{Tenants: true})}
	seeTokens  = []rpc{queryRPC(&pb.QueryRequest_Tokens{Tokens: true})} // only administrators may
	seeHosts   = []rpc{queryRPC(&pb.QueryRequest_Hosts{Hosts: true})}
)

var errNothingToChange = status.Errorf(status.Invalid, "nothing to change: give at least one of the fields that openapi.json lists for this operation")

// byName adapts a service call that takes only a name.
func byName[Service any](service func(*admin.Session) Service, call func(Service, context.Context, string) error) func(context.Context, *admin.Session, named) (none, error) {
	return func(ctx context.Context, s *admin.Session, in named) (none, error) {
		return none{}, call(service(s), ctx, in.Name)
	}
}

// call adapts a method of a service that takes the operation's request.
func call[Service, In, Out any](service func(*admin.Session) Service, method func(Service, context.Context, In) (Out, error)) func(context.Context, *admin.Session, In) (Out, error) {
	return func(ctx context.Context, s *admin.Session, in In) (Out, error) { return method(service(s), ctx, in) }
}

// do is call for a method without a result.
func do[Service, In any](service func(*admin.Session) Service, method func(Service, context.Context, In) error) func(context.Context, *admin.Session, In) (none, error) {
	return func(ctx context.Context, s *admin.Session, in In) (none, error) {
		return none{}, method(service(s), ctx, in)
	}
}

// ifAnyOption refuses a request that changes nothing.
func ifAnyOption[In, Out any](run func(context.Context, *admin.Session, In) (Out, error)) func(context.Context, *admin.Session, In) (Out, error) {
	return func(ctx context.Context, s *admin.Session, in In) (out Out, err error) {
		if !request.AnyFlag(&in) {
			return out, errNothingToChange
		}
		return run(ctx, s, in)
	}
}
