// This file dispatches each command to its handler.

package state

import (
	"errors"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

var errNoOp = errors.New("unknown or missing operation in command")

// do calls the handler of a command.
func (a *apply) do(cmd *pb.Command) (*pb.Result, error) {
	if isPolicyCommand(cmd) && FormatOf(a.kv) >= policyFormat {
		return a.doPolicy(cmd)
	}
	if isCredentialCommand(cmd) && FormatOf(a.kv) >= CredentialsFormat {
		return a.doCredential(cmd)
	}
	if isWholeVMCommand(cmd) && FormatOf(a.kv) >= wholeVMFormat {
		return a.doWholeVM(cmd)
	}
	switch op := cmd.Op.(type) {
	case *pb.Command_InitCluster:
		return a.initCluster(op.InitCluster)
	case *pb.Command_RegisterHost:
		return a.registerHost(op.RegisterHost)
	case *pb.Command_RegisterStore:
		return a.registerStore(op.RegisterStore)
	case *pb.Command_PutVm:
		return a.defineVM(op.PutVm)
	case *pb.Command_DeleteVm:
		return a.deleteVM(op.DeleteVm)
	case *pb.Command_AdoptKey:
		return a.adoptKey(op.AdoptKey)
	case *pb.Command_SetHost:
		return a.setHost(op.SetHost)
	case *pb.Command_RemoveHost:
		return a.removeHost(op.RemoveHost)
	case *pb.Command_MakeToken:
		return a.makeToken(op.MakeToken)
	case *pb.Command_RevokeToken:
		return a.revokeToken(op.RevokeToken)
	case *pb.Command_SetTenant:
		return a.setTenant(op.SetTenant)
	case *pb.Command_RemoveTenant:
		return a.removeTenant(op.RemoveTenant)
	case *pb.Command_DroppedCopies:
		return a.dropped(op.DroppedCopies)
	case *pb.Command_Note:
		return a.note(op.Note)
	case *pb.Command_RetireStore:
		return a.retireStore(op.RetireStore)
	case *pb.Command_RemoveStore:
		return a.removeStore(op.RemoveStore)
	case *pb.Command_MarkStores:
		return a.markStores(op.MarkStores.GetMarks())
	case *pb.Command_DescribeStore:
		return a.describeStore(op.DescribeStore)
	case *pb.Command_BindVm:
		return a.bind(op.BindVm, false)
	case *pb.Command_SetPlacement:
		return a.setPlacement(op.SetPlacement.GetPlacement())
	case *pb.Command_MaintainHost:
		return a.maintainHost(op.MaintainHost)
	case *pb.Command_ChangeTrust:
		return a.changeTrust(op.ChangeTrust)
	case *pb.Command_PutNetwork:
		return a.putNetwork(op.PutNetwork)
	case *pb.Command_DeleteNetwork:
		return a.deleteNetwork(op.DeleteNetwork)
	case *pb.Command_BeginEpoch:
		return a.beginEpoch(op.BeginEpoch)
	case *pb.Command_LoseHost:
		return a.loseHost(op.LoseHost)
	case *pb.Command_NameWitnesses:
		return a.nameWitnesses(op.NameWitnesses)
	case *pb.Command_LoseWitnesses:
		return a.loseWitnesses(op.LoseWitnesses)
	}
	if res, ok, err := a.doRepository(cmd); ok {
		return res, err
	}
	return a.doVolume(cmd)
}

// doVolume calls the handler of a command that changes volumes.
func (a *apply) doVolume(cmd *pb.Command) (*pb.Result, error) {
	switch op := cmd.Op.(type) {
	case *pb.Command_CreateVolume:
		return a.createVolume(op.CreateVolume)
	case *pb.Command_CreateVolumes:
		return a.createVolumes(op.CreateVolumes)
	case *pb.Command_RenameVolume:
		return a.renameVolume(op.RenameVolume)
	case *pb.Command_ResizeVolume:
		return a.resizeVolume(op.ResizeVolume)
	case *pb.Command_DeleteVolume:
		return a.deleteVolume(op.DeleteVolume)
	case *pb.Command_Attach:
		return a.attach(op.Attach)
	case *pb.Command_Detach:
		return a.detach(op.Detach)
	case *pb.Command_ForceDetach:
		return a.forceDetach(op.ForceDetach)
	case *pb.Command_Allocate:
		return a.allocate(op.Allocate)
	case *pb.Command_ChangeMembers:
		return a.changeMembers(op.ChangeMembers)
	case *pb.Command_UndeleteVolume:
		return a.undeleteVolume(op.UndeleteVolume)
	case *pb.Command_PurgeVolume:
		return a.purgeVolume(op.PurgeVolume)
	case *pb.Command_SetRetention:
		if FormatOf(a.kv) >= retentionFormat {
			return a.setRetention(op.SetRetention)
		}
	case *pb.Command_ShrinkVolume:
		return a.shrinkVolume(op.ShrinkVolume)
	case *pb.Command_UndoShrink:
		return a.undoShrink(op.UndoShrink)
	case *pb.Command_UpdateVolume:
		return a.updateVolume(op.UpdateVolume)
	case *pb.Command_RecoverVolume:
		return a.recoverVolume(op.RecoverVolume)
	case *pb.Command_TrustVolume:
		return a.trustVolume(op.TrustVolume)
	case *pb.Command_ChargeChunks:
		return a.chargeChunks(op.ChargeChunks)
	case *pb.Command_MoveChunks:
		return a.moveChunks(op.MoveChunks)
	case *pb.Command_SetReplicas:
		return a.setReplicas(op.SetReplicas)
	case *pb.Command_BeginRekey:
		if FormatOf(a.kv) >= keysFormat { // before that version it is unknown, as it is to an older node
			return a.beginRekey(op.BeginRekey)
		}
	case *pb.Command_RecordKeys:
		if FormatOf(a.kv) >= keysFormat {
			return a.recordKeys(op.RecordKeys)
		}
	case *pb.Command_HandOver:
		return a.handOver(op.HandOver)
	case *pb.Command_LendVolume:
		return a.lendVolume(op.LendVolume)
	}
	return a.doSnapshot(cmd)
}

// doSnapshot calls the handler of a command that changes snapshots, layers or clones.
func (a *apply) doSnapshot(cmd *pb.Command) (*pb.Result, error) {
	switch op := cmd.Op.(type) {
	case *pb.Command_PrepareSnapshot:
		return a.prepareSnapshot(op.PrepareSnapshot)
	case *pb.Command_NameSnapshots:
		return a.nameSnapshots(op.NameSnapshots)
	case *pb.Command_DeleteSnapshot:
		return a.deleteSnapshot(op.DeleteSnapshot)
	case *pb.Command_UpdateSnapshot:
		if FormatOf(a.kv) >= ownersFormat {
			return a.updateSnapshot(op.UpdateSnapshot)
		}
	case *pb.Command_ShareImage:
		if FormatOf(a.kv) >= sharingFormat {
			return a.shareImage(op.ShareImage)
		}
	case *pb.Command_CloneVolume:
		return a.cloneVolume(op.CloneVolume)
	case *pb.Command_RollbackVolume:
		return a.rollbackVolume(op.RollbackVolume)
	case *pb.Command_FlattenVolume:
		return a.flattenVolume(op.FlattenVolume)
	case *pb.Command_PruneLayer:
		return a.pruneLayer(op.PruneLayer)
	case *pb.Command_KeepLayer:
		return a.keepLayer(op.KeepLayer)
	}
	return nil, status.Errorf(status.Unsupported, "%w: is the client newer than this service?", errNoOp)
}
