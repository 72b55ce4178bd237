// This file is the table of commands. dispatch.go defines its columns.

package state

import (
	"cmp"

	"github.com/cairnstore/cairn/proto/pb"
)

// commands has one row for each operation of pb.Command.
var commands = []command{
	// The cluster.
	row[*pb.OpenSession]{since: 1, flags: anyTenant | anyHost, handler: (*apply).openSession},
	row[*pb.Housekeeping]{since: 1, handler: (*apply).housekeeping},
	row[*pb.InitCluster]{since: 1, flags: anyHost | quiet, handler: (*apply).initCluster},
	row[*pb.Note]{since: 1, flags: anyHost | anyTask, handler: (*apply).note},
	row[*pb.SetPlacement]{since: 1, handler: (*apply).setPlacement,
		values: placementVersion},
	row[*pb.SetRetention]{since: 7, handler: (*apply).setRetention},
	row[*pb.SetCompression]{since: CompressionFormat, handler: (*apply).setCompression},
	row[*pb.SetTenant]{since: 1, handler: (*apply).setTenant},
	row[*pb.RemoveTenant]{since: 6, handler: (*apply).removeTenant},
	row[*pb.PutNetwork]{since: 6, handler: (*apply).putNetwork,
		values: networkVersion},
	row[*pb.DeleteNetwork]{since: 6, handler: (*apply).deleteNetwork},
	row[*pb.PutNotifyTarget]{since: 8, handler: (*apply).putNotifyTarget},
	row[*pb.DeleteNotifyTarget]{since: 8, handler: (*apply).deleteNotifyTarget},

	// HTTP requests.
	row[*pb.RecordRequest]{since: 8, flags: anyTenant | quiet | unlimited, handler: (*apply).recordRequest},
	row[*pb.LockObject]{since: 8, flags: quiet | unlimited, handler: (*apply).lockObject, tenant: scope.lock},

	// Credentials and keys.
	row[*pb.MakeToken]{since: 1, handler: (*apply).makeToken,
		values: tokenVersion},
	row[*pb.RevokeToken]{since: 1, handler: (*apply).revokeToken},
	row[*pb.ChangeTrust]{since: 6, handler: keepingAdmin((*apply).changeTrust)},
	row[*pb.SignOn]{since: 8, handler: withTrust((*apply).signOn)},
	row[*pb.SetRole]{since: 7, handler: keepingAdmin(withTrust((*apply).setRole))},
	row[*pb.RevokeKey]{since: 7, flags: anyTenant, handler: keepingAdmin(withTrust((*apply).revokeKey))}, // the leader checks whose key it is
	row[*pb.RecordKeyUse]{since: 7, flags: anyHost, handler: withTrust((*apply).recordKeyUse)},
	row[*pb.AdoptKey]{since: 7, handler: (*apply).adoptKey},

	// Hosts. Package access checks that a host names itself.
	row[*pb.RegisterHost]{since: 1, flags: anyHost, handler: (*apply).registerHost},
	row[*pb.SetHost]{since: 1, handler: (*apply).setHost},
	row[*pb.MaintainHost]{since: 6, handler: (*apply).maintainHost},
	row[*pb.RemoveHost]{since: 1, handler: (*apply).removeHost},
	row[*pb.BeginEpoch]{since: 6, flags: anyHost, handler: (*apply).beginEpoch},
	row[*pb.MarkClients]{since: RevertFormat, flags: quiet, handler: (*apply).markClients, host: hostScope.markClients},
	row[*pb.LoseHost]{since: 6, handler: (*apply).loseHost},
	row[*pb.NameWitnesses]{since: 6, handler: (*apply).nameWitnesses},
	row[*pb.LoseWitnesses]{since: 6, handler: (*apply).loseWitnesses},

	// Stores.
	row[*pb.RegisterStore]{since: 1, flags: anyHost | quiet, handler: (*apply).registerStoreThatKnows},
	row[*pb.MarkStores]{since: 6, flags: quiet,
		handler: func(a *apply, op *pb.MarkStores) (*pb.Result, error) { return a.markStores(op.GetMarks()) },
		host:    hostScope.markStores},
	row[*pb.DescribeStore]{since: 7, flags: quiet, handler: (*apply).describeStore,
		host: func(h hostScope, op *pb.DescribeStore) error { return h.store(op.GetStore()) }},
	row[*pb.DroppedCopies]{since: 1, flags: quiet, handler: (*apply).dropped,
		host: func(h hostScope, op *pb.DroppedCopies) error { return h.store(op.Store) }},
	row[*pb.RetireStore]{since: 1, handler: (*apply).retireStore},
	row[*pb.RemoveStore]{since: 4, handler: (*apply).removeStore,
		task: func(r taskRights, op *pb.RemoveStore) error { return r.store(op.GetStore(), mayAll) }},

	// Volumes, as users manage them.
	row[*pb.CreateVolume]{since: 1, handler: (*apply).createVolume,
		tenant: func(s scope, op *pb.CreateVolume) error { return s.create(op, op.Name) },
		task:   func(r taskRights, _ *pb.CreateVolume) error { return r.creates() }},
	row[*pb.CreateVolumes]{since: 5, handler: (*apply).createVolumes,
		tenant: func(s scope, op *pb.CreateVolumes) error { return s.create(op.Like, op.Names...) },
		task:   func(r taskRights, _ *pb.CreateVolumes) error { return r.creates() }},
	row[*pb.RenameVolume]{since: 1, handler: (*apply).renameVolume,
		tenant: func(s scope, op *pb.RenameVolume) error {
			return cmp.Or(s.volume(op.Volume), s.name("volume", op.Name))
		},
		task: func(r taskRights, op *pb.RenameVolume) error { return r.volume(op.Volume, mayAll) }},
	row[*pb.ResizeVolume]{since: 1, handler: (*apply).resizeVolume,
		tenant: func(s scope, op *pb.ResizeVolume) error { return s.volume(op.Volume) },
		task:   taskRights.grow},
	row[*pb.UndoShrink]{since: 1, handler: (*apply).undoShrink,
		tenant: func(s scope, op *pb.UndoShrink) error { return s.volume(op.Volume) }},
	row[*pb.UpdateVolume]{since: 1, handler: (*apply).updateVolume,
		tenant: scope.update,
		task:   func(r taskRights, op *pb.UpdateVolume) error { return r.volume(op.Volume, mayAll) }},
	row[*pb.SetReplicas]{since: 1, handler: (*apply).setReplicas,
		tenant: func(s scope, op *pb.SetReplicas) error { return s.volume(op.Volume) },
		task:   func(r taskRights, op *pb.SetReplicas) error { return r.volume(op.Volume, mayAll) }},
	row[*pb.DeleteVolume]{since: 1, handler: (*apply).deleteVolume,
		tenant: func(s scope, op *pb.DeleteVolume) error { return s.deletable(op.Volume, "") },
		task:   func(r taskRights, op *pb.DeleteVolume) error { return r.volume(op.Volume, mayAll) }},
	row[*pb.UndeleteVolume]{since: 1, handler: (*apply).undeleteVolume, tenant: scope.undelete},
	row[*pb.PurgeVolume]{since: 1, handler: (*apply).purgeVolume},
	row[*pb.DiscardDiverged]{since: 9, flags: unlimited, handler: (*apply).discardDiverged},
	row[*pb.TrustVolume]{since: 1, flags: unlimited, handler: (*apply).trustVolume},
	row[*pb.ForceDetach]{since: 7, flags: quiet, handler: (*apply).forceDetach,
		tenant: func(s scope, op *pb.ForceDetach) error { return s.volume(idName(op.VolumeId)) },
		task:   func(r taskRights, op *pb.ForceDetach) error { return r.volume(idName(op.VolumeId), mayAll) }},

	// Volumes, as gateways serve them.
	row[*pb.Attach]{since: 1, flags: quiet | unlimited, handler: (*apply).attach, host: hostScope.attach},
	row[*pb.HandOver]{since: 1, flags: unlimited, handler: (*apply).handOver, host: hostScope.handOver},
	row[*pb.ChangeMembers]{since: 1, flags: quiet, handler: (*apply).changeMembers, host: hostScope.changeMembers},
	row[*pb.Detach]{since: 1, flags: holder | quiet, handler: (*apply).detach},
	row[*pb.LendVolume]{since: 6, flags: holder | quiet, handler: (*apply).lendVolume},
	row[*pb.Allocate]{since: 1, flags: holder | quiet | guestWaits, handler: (*apply).allocate},
	row[*pb.MoveChunks]{since: 1, flags: holder | quiet, handler: (*apply).moveChunks},
	row[*pb.BeginRekey]{since: 7, flags: holder | quiet | guestWaits, handler: (*apply).beginRekey},
	row[*pb.RecordKeys]{since: 7, flags: holder | quiet | guestWaits | unlimited, handler: (*apply).recordKeys},
	row[*pb.ChargeChunks]{since: 7, flags: holder | quiet | guestWaits, handler: (*apply).chargeChunks,
		unlimitedIf: func(op *pb.ChargeChunks) bool { return len(op.GetWanted()) == 0 }},
	row[*pb.RecoverVolume]{since: 6, flags: holder | unlimited, handler: (*apply).recoverVolume},
	row[*pb.ShrinkVolume]{since: 1, flags: holder, handler: (*apply).shrinkVolume},
	row[*pb.PrepareSnapshot]{since: 1, flags: holder, handler: (*apply).prepareSnapshot},
	row[*pb.FlattenVolume]{since: 1, flags: holder, handler: (*apply).flattenVolume},
	row[*pb.PruneLayer]{since: 1, flags: holder, handler: (*apply).pruneLayer},
	row[*pb.KeepLayer]{since: 7, flags: holder, handler: (*apply).keepLayer},

	// Snapshots, clones and images.
	row[*pb.NameSnapshots]{since: 1, handler: (*apply).nameSnapshots, tenant: scope.cuts, task: taskRights.nameSnapshots,
		values: exportVersion},
	row[*pb.UpdateSnapshot]{since: 7, handler: (*apply).updateSnapshot, tenant: scope.updateSnapshot, task: taskRights.updateSnapshot},
	row[*pb.DeleteSnapshot]{since: 1, handler: (*apply).deleteSnapshot,
		tenant: func(s scope, op *pb.DeleteSnapshot) error { return s.deletable(op.Volume, op.Name) },
		task:   func(r taskRights, op *pb.DeleteSnapshot) error { return r.ownSnapshot(op.Volume, op.Name) }},
	row[*pb.CloneVolume]{since: 1, handler: (*apply).cloneVolume,
		tenant: scope.clone,
		task:   func(r taskRights, op *pb.CloneVolume) error { return cmp.Or(r.creates(), r.volume(op.Volume, mayRead)) }},
	row[*pb.RollbackVolume]{since: 1, handler: (*apply).rollbackVolume,
		tenant: func(s scope, op *pb.RollbackVolume) error { return s.volume(op.Volume) }},
	row[*pb.ShareImage]{since: 7, handler: (*apply).shareImage},

	// VMs.
	row[*pb.PutVM]{since: 1, flags: quiet, handler: (*apply).defineVM,
		tenant: scope.putVM,
		task:   taskRights.putVM,
		values: vmVersion},
	row[*pb.BindVM]{since: 1,
		handler: func(a *apply, op *pb.BindVM) (*pb.Result, error) { return a.bind(op, false) },
		tenant:  scope.bind,
		host:    hostScope.bind,
		task:    func(r taskRights, op *pb.BindVM) error { return r.vm(op.Vm, mayAll) }},
	row[*pb.DeleteVM]{since: 1, flags: compound, handler: (*apply).deleteVM, tenant: scope.deleteVM, task: taskRights.deleteVM},
	row[*pb.UndeleteVM]{since: 7, flags: compound, handler: (*apply).undeleteVM, tenant: scope.undeleteVM},
	row[*pb.AssembleVM]{since: 7, flags: compound, handler: (*apply).assembleVM, tenant: scope.assembleVM, task: taskRights.assembleVM},
	row[*pb.SnapshotVM]{since: 7, flags: compound, handler: (*apply).snapshotVM,
		tenant: scope.snapshotVM,
		task: func(r taskRights, op *pb.SnapshotVM) error {
			return cmp.Or(r.vm(op.Vm, mayRead), r.nameSnapshots(op.Snapshots))
		}},
	row[*pb.DeleteVMSnapshot]{since: 7, flags: compound, handler: (*apply).deleteVMSnapshot, tenant: scope.deleteVMSnapshot, task: taskRights.deleteVMSnapshot},
	row[*pb.RollbackVM]{since: 7, flags: compound, handler: (*apply).rollbackVM, tenant: scope.rollbackVM},

	// Tasks. The handlers of a task's reports refuse those that name no running attempt.
	row[*pb.CreateTask]{since: 7, flags: unlimited, handler: (*apply).createTask,
		tenant: func(s scope, op *pb.CreateTask) error { return s.taskScope(op.GetTask().GetScope()) }},
	row[*pb.CancelTask]{since: 7, flags: unlimited,
		handler: func(a *apply, op *pb.CancelTask) (*pb.Result, error) { return a.cancelTask(op.GetId()) },
		tenant:  func(s scope, op *pb.CancelTask) error { return s.task(op.GetId()) }},
	row[*pb.ResumeTasks]{since: 7, flags: unlimited, handler: (*apply).resumeTasks},
	row[*pb.AssignTasks]{since: 7, flags: unlimited, handler: (*apply).assignTasks},
	row[*pb.UpdateTask]{since: 7, flags: anyHost | anyTask | unlimited, handler: (*apply).updateTask},
	row[*pb.ReportRun]{since: 7, flags: anyHost | anyTask, handler: (*apply).reportOfTask},

	// Repositories and protection policies.
	row[*pb.PutRepository]{since: 7, handler: (*apply).putRepository},
	row[*pb.DeleteRepository]{since: 7, handler: (*apply).deleteRepository},
	row[*pb.SweepRepository]{since: 7, handler: (*apply).sweepRepository},
	row[*pb.PutPolicy]{since: 7, handler: (*apply).putPolicy, tenant: scope.putPolicy},
	row[*pb.DeletePolicy]{since: 7, handler: (*apply).deletePolicy,
		tenant: func(s scope, op *pb.DeletePolicy) error { return s.policy(op.GetName()) }},
	row[*pb.RequestRun]{since: 7, handler: (*apply).requestRun,
		tenant: func(s scope, op *pb.RequestRun) error { return s.policy(op.GetPolicy()) }},
	row[*pb.SchedulePolicy]{since: 7, flags: compound | quiet,
		handler: func(a *apply, op *pb.SchedulePolicy) (*pb.Result, error) {
			t, err := a.schedulePolicy(op)
			return &pb.Result{Task: t}, err
		}},

	// Standbys.
	row[*pb.DemoteSubject]{since: 8, flags: compound | unlimited, handler: (*apply).demoteSubject},
	row[*pb.PromoteStandby]{since: 8, flags: compound | unlimited, handler: (*apply).promoteStandby},
	row[*pb.DeleteStandby]{since: 8, flags: compound | unlimited, handler: (*apply).deleteStandby},
}
