// This file implements state versions, which make rolling upgrades of the metadata nodes safe.

package state

import (
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Format is the newest state version that this binary supports. A state version defines the meaning
// of commands and the state that they produce. Raise it whenever an older binary would produce a
// different state from the same command.
//
//	1  the initial version
//	2  a replica being built records whether placement requested it (Filling.wish)
//	3  nodes compare states without message texts (message_hash.go); a volume in use cannot
//	   be renamed; added replicas and an undone shrink are checked against quotas and the
//	   reservations of thick volumes
//	4  a second shrink does not shorten the undo period of the first; a store can be
//	   removed (RemoveStore)
//	5  one command can create many volumes (CreateVolumes); the total capacity has its own
//	   key, so that an allocation need not sum the stores
//	6  changes after the first release; see the functions that check for version 6
//	7  changes after the second release; see the functions that check for version 7
//
// The version in use is part of the state, so it is the same on every node. It never decreases, and
// `cairn upgrade finish` raises it once every member supports more. Until then every binary ignores
// newer features exactly as an older binary does, so that old and new nodes produce the same state
// from the same log.
const Format = uint32(7)

var formatKey = key(tMeta, "format")

// FormatOf returns the state version in use.
func FormatOf(kv KV) uint32 { return max(1, uint32(u64(kv.Get(formatKey)))) }

// NeedsFormat returns the first state version that understands all of cmd.
func NeedsFormat(cmd *pb.Command) uint32 {
	if isTaskCommand(cmd) || cmd.Task != nil || cmd.GetAttach().GetTask() != nil {
		return TaskFormat
	}
	if need := vmFormatOf(cmd); need > 0 {
		return need
	}
	if needsCredentialsFormat(cmd) {
		return CredentialsFormat
	}
	if isPolicyCommand(cmd) {
		return policyFormat
	}
	if cmd.GetDescribeStore() != nil || len(cmd.GetRetireStore().GetSuccessor()) > 0 {
		return disksFormat
	}
	if setsLimits(cmd.GetSetTenant()) {
		return limitsFormat
	}
	if isRepositoryCommand(cmd) {
		return repositoryFormat
	}
	if op := cmd.GetTrustVolume(); op.GetFound() != nil || op.GetAcceptHeader() {
		return FoundFormat
	}
	if cmd.GetAttach().GetRecover() || len(cmd.GetHousekeeping().GetMarks()) > 0 || cmd.GetNote().GetNoticed() != nil {
		return 6
	}
	if cmd.GetMakeToken().GetName() != "" || cmd.GetCreateVolume().GetWrappedBy() != "" || cmd.GetCreateVolumes().GetLike().GetWrappedBy() != "" || len(cmd.GetPutVm().GetVm().GetNics()) > 0 {
		return 6
	}
	if op := cmd.GetPutVm(); op != nil {
		if vm := op.GetVm(); op.Revision != 0 || len(vm.GetRoles())+len(vm.GetBoot()) > 0 || vm.GetFirmware()+vm.GetDisplay() != "" {
			return 6
		}
	}
	if cmd.GetUpdateSnapshot() != nil || len(cmd.GetNameSnapshots().GetHolds()) > 0 {
		return ownersFormat
	}
	return formatOfKind(cmd)
}

// formatOfKind is the part of NeedsFormat that goes by the kind of command.
func formatOfKind(cmd *pb.Command) uint32 {
	switch cmd.Op.(type) {
	case *pb.Command_BeginRekey, *pb.Command_RecordKeys:
		return keysFormat
	case *pb.Command_RecoverVolume, *pb.Command_MarkStores, *pb.Command_BeginEpoch, *pb.Command_LoseHost, *pb.Command_NameWitnesses, *pb.Command_LoseWitnesses:
		return 6
	case *pb.Command_Housekeeping:
		if h := cmd.GetHousekeeping(); len(h.MoreCopies) > 0 || h.OffsetNs != nil || h.Adopt != nil || h.Join != nil || h.CloseKeys || h.Expel != "" || h.ChangeKey != nil {
			return 6
		}
	case *pb.Command_LendVolume, *pb.Command_MaintainHost, *pb.Command_RemoveTenant, *pb.Command_ChangeTrust, *pb.Command_PutNetwork, *pb.Command_DeleteNetwork:
		return 6
	case *pb.Command_SetTenant:
		if t := cmd.GetSetTenant(); t.CpuQuota != nil || t.MemoryQuotaBytes != nil || t.WrappedBy != nil {
			return 6
		}
	case *pb.Command_UpdateVolume:
		if cmd.GetUpdateVolume().Tenant != nil || cmd.GetUpdateVolume().WrappedBy != "" {
			return 6
		}
	case *pb.Command_TrustVolume:
		if cmd.GetTrustVolume().Header != nil {
			return 6
		}
	case *pb.Command_CloneVolume:
		if op := cmd.GetCloneVolume(); op.Tenant != nil || op.WrappedBy != "" {
			return 6
		}
	case *pb.Command_SetRetention:
		return retentionFormat
	case *pb.Command_ShareImage:
		return sharingFormat
	case *pb.Command_AdoptKey:
		return fingerprintFormat
	case *pb.Command_ChargeChunks:
		return emptyChunksFormat
	case *pb.Command_KeepLayer:
		return mergeFormat
	case *pb.Command_ForceDetach:
		return forceDetachFormat
	case *pb.Command_CreateVolumes:
		return 5
	case *pb.Command_RemoveStore:
		return 4
	}
	if slices.ContainsFunc(cmd.GetMoveChunks().GetMoves(), func(m *pb.ChunkMove) bool { return m.Wish }) {
		return 2
	}
	return 1
}

// vmFormatOf is NeedsFormat for the VM features of state version 7. It returns 0 if cmd uses none.
func vmFormatOf(cmd *pb.Command) uint32 {
	switch vm := cmd.GetPutVm().GetVm(); {
	case isWholeVMCommand(cmd) || vm.GetId() != 0 || vm.GetStaleSeed() != nil || UsesVhostUser(vm) || NeedsGuestDevices(vm):
		return wholeVMFormat
	case usesMigrationFormat(cmd):
		return MigrationFormat
	case vm.GetHardware() != nil || cmd.GetBindVm().GetObserved() != nil:
		return HardwareFormat
	case UsesNICSettings(cmd):
		return NICSettingsFormat
	case usesFollowFormat(cmd):
		return followFormat
	}
	return 0
}

// CheckFormat refuses a command that some member would not understand.
func CheckFormat(kv KV, cmd *pb.Command) error {
	if need, now := NeedsFormat(cmd), FormatOf(kv); need > now {
		return status.Errorf(status.Unsupported, "this needs state version %d and the cluster uses %d: upgrade every machine, then run `cairn upgrade finish`", need, now)
	}
	return nil
}

// raiseFormat upgrades the state to a version that every member supports.
func (a *apply) raiseFormat(to uint32) {
	if now := FormatOf(a.kv); to > now {
		if now < 5 && to >= 5 {
			a.kv.Set(capacityKey, put64(sumStores(a.kv)))
		}
		if now < measuredFormat && to >= measuredFormat {
			a.beginMeasuring()
		}
		if now < 6 && to >= 6 {
			a.countVMs()
		}
		if now < fingerprintFormat && to >= fingerprintFormat {
			a.migrateFingerprints()
		}
		if now < keysFormat && to >= keysFormat {
			a.doubtAllKeys()
		}
		if now < TransportsFormat && to >= TransportsFormat {
			a.dropEarlyTransports()
		}
		if now < HardwareFormat && to >= HardwareFormat {
			a.recordLegacyHardware()
		}
		if now < NICSettingsFormat && to >= NICSettingsFormat {
			a.dropEarlyNICSettings()
		}
		if now == 1 && to >= followFormat { // only a new cluster rises from the first version in one step
			a.followByDefault()
		}
		if now == 1 && to >= retentionFormat {
			a.kv.Set(retentionKey, put64(newClusterRetention))
		}
		if now < limitsFormat && to >= limitsFormat {
			a.countAllSnapshots()
		}
		a.kv.Set(formatKey, put64(uint64(to)))
		a.event("state version %d is in use: metadata nodes that support only version %d can no longer start", to, now)
	}
}
