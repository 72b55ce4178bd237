// This file lists the state versions, with their features and migrations. They make rolling upgrades
// of the metadata nodes safe.

package state

import "github.com/cairnstore/cairn/proto/pb"

// Format is the newest state version that this binary supports. A state version defines the meaning
// of commands and the state that they produce. It is closed once a release has it: add a version
// whenever that release would produce a different state from the same command.
//
// The version in use is part of the state, so it is the same on every node. It never decreases, and
// `cairn upgrade finish` raises it once every member supports more. Until then every binary ignores
// newer features exactly as an older binary does, so that old and new nodes produce the same state
// from the same log. [Apply] does that for new operations and fields. A handler whose behaviour has
// changed compares [FormatOf] with the version, and keeps the old behaviour for replaying old logs.
const Format = uint32(9)

// MinFormat is the oldest state version at which a cluster serves, that of release 1.2.0. Only
// [Apply] meets older ones, because the logs and backups of every release are replayed.
const MinFormat = uint32(8)

// migrations describes each state version, and lists the steps that lead to it from the previous
// one. During the steps, FormatOf returns the version from which the cluster is upgraded.
var migrations = [Format + 1][]func(*apply){
	// A new cluster, until all its nodes have started.
	1: nil,

	// A replica being built records whether placement requested it.
	2: nil,

	// Nodes compare states without message texts. A volume in use cannot be renamed. Added replicas
	// and an undone shrink are checked against quotas and the reservations of thick volumes.
	3: nil,

	// A second shrink does not shorten the undo period of the first. A store can be removed.
	4: nil,

	// Release 28b529c. One command can create many volumes. The total capacity has its own key, so
	// that an allocation need not sum the stores.
	5: {func(a *apply) { a.kv.Set(capacityKey, put64(sumStores(a.kv))) }},

	// Release 978e5665.
	//   - Cluster: deadlines wait for measured time; the key list; sessions have owners; refusals
	//     evict only refusals from the event log.
	//   - Hosts and stores: maintenance windows, fencing epochs, witnesses, progress marks.
	//   - Volumes: encryption, recovery, temporary attachments, external clients, layout counts, and
	//     replicas that are added as the cluster grows.
	//   - Tenants: explicit creation and removal, a default key, quotas for vCPUs and memory.
	//   - VMs: NICs and networks, disk roles, firmware, boot order, memory overhead.
	6: {(*apply).beginMeasuring, (*apply).countVMs},

	// Release 42b81ef5.
	//   - Cluster: a UUID, a tiebreaker, tasks, repositories, protection policies, a minimum undelete
	//     period, data that follows its VM, one role per user, keys that are revoked singly.
	//   - Stores: disks and successors; every store of a host counts towards the pool.
	//   - Volumes: forced detaches, key names and fingerprints, replica marks, release of members
	//     without chunks, surveys after a restore, sizes beyond the pool, compare-and-set on tags. An
	//     undelete resumes a shrink, and a shrunk clone cannot be flattened.
	//   - Snapshots: owners, holds, descriptions, shared images, deletion after clones, more than
	//     wire.FewLayers layers, deferred merges, pruning while a member is out of sync.
	//   - Tenants: ids, one check of all limits (withinLimits), quotas for numbers of objects, QoS,
	//     uncharged empty chunks, and shares of sessions, events and tasks.
	//   - VMs: snapshots, undeletion, recorded hardware, transports, guest devices, NIC settings,
	//     public boot files, migration limits. Quotas count a running machine's size, and a paused VM
	//     cannot be removed.
	7: {
		(*apply).migrateFingerprints, (*apply).doubtAllKeys, (*apply).dropEarlyTransports, (*apply).recordLegacyHardware,
		(*apply).dropEarlyNICSettings, (*apply).setNewClusterDefaults, (*apply).countAllSnapshots,
	},

	// Release 3a224843 (1.2.0).
	//   - Volumes: an accepted data loss stays recorded, also in clones. So does the epoch that gave up
	//     unflushed writes. A host's reattach cannot undo a detach.
	//   - Stores: an administrator can accept the loss of unreadable blocks. Until then, a rebuild keeps
	//     the replica that may have them. Outages are recorded, and start rebuilds in every volume.
	//   - Repairs: also of deleted volumes, and by a stand-in for a silent holder. A maintenance can be
	//     conditional on which other hosts are in maintenance.
	//   - Rebuild rates and the comparison period are settings. The progress of both is recorded.
	//   - VMs: CPU vendors and flags, recorded accelerators, pvpanic, an overhead that grows with the memory,
	//     pending starts and stops, migrations while paused. Hosts without KVM do not lower defaults.
	//   - Backups: surveys of damage, scheduled verifications, sweeps of full repositories.
	//   - Users: single sign-on, with reserved names.
	//   - Tasks: restores in place.
	//   - Notification targets, and the addresses of hosts' metrics.
	//   - HTTP requests: idempotency keys, and locks for If-Match.
	//   - Standbys, and read-only repositories.
	//   - Budgets: bandwidth limits of repositories, disks that a policy leaves out, one drill for each tenant,
	//     a count of a task's restarts. The snapshots of the cluster's policies do not count for tenants.
	//   - Events name the user for whom a host has acted, and the host of a task.
	8: {
		(*apply).storeDerivedLosses, (*apply).dropEarlyAcceptance, (*apply).beginSupervision,
		(*apply).moveTenantsDrill, (*apply).dischargeClusterSnapshots,
	},

	// The next release. Each release has its own version, even without new features: a lower version
	// in use is what marks an upgrade as unfinished, and allows `cairn upgrade rollback`.
	//   - Exports have leased snapshots, which no quota counts. Images cannot be changed.
	//   - The log has eras, by which stores prove a revert. Closed volumes adopt the stores' records.
	//   - A volume counts its rollbacks, restores and recoveries, which its clients cannot outlive.
	//   - Replicas that return late, with flushed writes that their volume lacks, are kept.
	//   - A rollback keeps a NIC's firewall rules. A key of single sign-on records its account.
	//   - The last administrator keeps access. A VM records that its guest has not shut down for an eviction.
	//   - A rollback keeps what it replaces. The undo of a restore in place spares a disk that the restore has removed.
	//   - A repository's condition says why it cannot be opened, and how many doubtful objects sweeps keep.
	//   - A tenant records when an earlier one of its name was removed.
	//   - Compression is a setting, from which a volume can opt out. Reservations count the space that it saves.
	9: {(*apply).assumeEarlierRemovals, (*apply).compressByDefault},
}

// The first state versions of some features.
const (
	WordlessFormat    = 3         // nodes compare states without message texts
	OutageFormat      = 8         // outages of stores
	TrustFormat       = 6         // the key list
	CredentialsFormat = 7         // one role per name; keys have a kind, and can be revoked singly
	FoundFormat       = 7         // closed volumes are protected, and surveys applied
	GuestFormat       = 7         // SATA devices, NIC models, network boot, profiles and time zones
	HardwareFormat    = 7         // VMs have hardware; before it, a host derives that at each start
	MigrationFormat   = uint32(7) // bandwidth limits for migrations, and evacuations that may restart VMs
	NICSettingsFormat = 7         // NIC settings, sources in firewall rules, gateways outside a subnet
	TaskFormat        = 7         // tasks
	TransportsFormat  = 7         // the disks of VMs have transports
)

var formatKey = key(tMeta, "format")

// FormatOf returns the state version in use.
func FormatOf(kv KV) uint32 { return max(1, uint32(u64(kv.Get(formatKey)))) }

// raiseFormat upgrades the state to a version that every member supports.
func (a *apply) raiseFormat(to uint32) {
	now := FormatOf(a.kv)
	if to <= now {
		return
	}
	for version := now + 1; version <= min(to, Format); version++ {
		for _, migrate := range migrations[version] {
			migrate(a)
		}
	}
	a.kv.Set(formatKey, put64(uint64(to)))
	a.event("state version %d is in use: metadata nodes that support only version %d can no longer start", to, now)
}

// setNewClusterDefaults makes the settings that an upgrade must not change. Only a new cluster rises
// from the first version in one step.
func (a *apply) setNewClusterDefaults() {
	if FormatOf(a.kv) == 1 {
		a.followByDefault()
		a.kv.Set(retentionKey, put64(newClusterRetention))
	}
}

// The functions below return the state version that new values in old fields need (row.values).

func placementVersion(op *pb.SetPlacement) uint32 {
	return versionIf(7, op.GetPlacement().GetRebalance() == RebalanceFollow)
}

func tokenVersion(op *pb.MakeToken) uint32 { return versionIf(7, op.GetRole() == AttachRole) }

func networkVersion(op *pb.PutNetwork) uint32 {
	return versionIf(7, UsesNICSettings(&pb.Command{Op: &pb.Command_PutNetwork{PutNetwork: op}}))
}

func vmVersion(op *pb.PutVM) uint32 {
	return versionIf(7, NeedsGuestDevices(op.GetVm()) || NeedsNICSettings(op.GetVm()))
}

func versionIf(version uint32, used bool) uint32 {
	if used {
		return version
	}
	return 0
}
