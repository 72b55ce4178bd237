package api

import (
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
)

// table has all that can be asked for beside logins, tasks and live changes. What is not
// here, nobody can; who may ask is decided by what it asks of the cluster.
var table = slices.Concat(clusterOps, volumeOps, snapshotOps, backupOps, vmOps, hostOps)

// What operations ask of the cluster.
var (
	seeCluster = []ask{asksQuery(&pb.QueryRequest_Cluster{Cluster: true})}
	seeVolumes = []ask{asksQuery(&pb.QueryRequest_Volumes{Volumes: true})}
	seeVMs     = []ask{asksQuery(&pb.QueryRequest_Vms{Vms: true})}
	seeHosts   = []ask{asksQuery(&pb.QueryRequest_Hosts{Hosts: true})}
)

// words is a command that takes nothing from the request.
func words[In any](w ...string) func(In) []string { return func(In) []string { return w } }

// with adds a flag that is given.
func with(cmd []string, given bool, words ...string) []string {
	if given {
		return append(cmd, words...)
	}
	return cmd
}
