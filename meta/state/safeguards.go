// This file lists the commands that only a client with this release's safeguards may send.

package state

import "github.com/cairnstore/cairn/proto/pb"

// SafeguardsFormat is the first state version at which outdated clients are refused.
const SafeguardsFormat = 9

// NeedsSafeguards reports whether the command line of 1.2.0 may send a command where this release refuses.
// It is false for all that the hosts, the device service and the CSI driver of 1.2.0 send.
func NeedsSafeguards(cmd *pb.Command) bool {
	switch op := cmd.Op.(type) {
	case *pb.Command_PutVm, *pb.Command_AssembleVm, *pb.Command_DeleteVm, *pb.Command_RollbackVm, *pb.Command_ShareImage,
		*pb.Command_TrustVolume, *pb.Command_PromoteStandby, *pb.Command_DeleteRepository, *pb.Command_RemoveHost:
		return true
	case *pb.Command_CreateTask:
		return op.CreateTask.GetTask().GetKind() != FlattenKind
	case *pb.Command_CreateVolume: // an import or a restore
		return op.CreateVolume.GetTags()[PartOfTag] != ""
	case *pb.Command_NameSnapshots:
		return OwnerKind(op.NameSnapshots.GetOwner()) == OwnerBackup && !op.NameSnapshots.GetGiveUp()
	case *pb.Command_UpdateVolume:
		return op.UpdateVolume != nil && op.UpdateVolume.Tenant != nil
	}
	return false
}
