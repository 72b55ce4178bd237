package api

import (
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
)

// table lists all operations except logins, streams and reading tasks. Nothing else is exposed. Permission
// to run an operation follows from the cluster calls that it makes.
var table = slices.Concat(clusterOps, volumeOps, snapshotOps, backupOps, repositoryOps, vmOps, vmCreateOps, networkOps, imageOps, vmSnapshotOps, vmBackupOps, policyOps, hostOps, taskOps)

// Cluster calls that several operations require.
var (
	seeCluster = []rpc{queryRPC(&pb.QueryRequest_Cluster{Cluster: true})}
	seeVolumes = []rpc{queryRPC(&pb.QueryRequest_Volumes{Volumes: true})}
	seeVMs     = []rpc{queryRPC(&pb.QueryRequest_Vms{Vms: true})}
	seeHosts   = []rpc{queryRPC(&pb.QueryRequest_Hosts{Hosts: true})}
)

// fixedCommand returns a command line that does not depend on the request.
func fixedCommand[In any](w ...string) func(In) []string { return func(In) []string { return w } }

// appendIf appends words to cmd if given is true.
func appendIf(cmd []string, given bool, words ...string) []string {
	if given {
		return append(cmd, words...)
	}
	return cmd
}
