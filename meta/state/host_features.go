// This file names the features of hosts. A host registers its features at every start, so a
// downgraded host loses them.

package state

import (
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The features. Their names are stored, so they must not change.
const (
	FeatureTasks            = "tasks"             // it runs tasks, and serves the calls of tasks on other hosts
	FeatureManyLayers       = "many-layers"       // it stores and serves volumes with more than wire.FewLayers layers
	FeatureMergeDown        = "merge-down"        // it merges a child down into a deleted layer, and merges while a member is out of sync
	FeatureEmptyChunks      = "empty-chunks"      // it has an empty chunk charged before it writes to it
	FeatureNICSettings      = "nic-settings"      // it applies the settings that NeedsNICSettings names
	FeatureVhostUser        = "vhost-user"        // it serves its VMs' disks over vhost-user-blk
	FeatureHardware         = "vm-hardware"       // it builds its VMs from their recorded hardware
	FeatureGuestDevices     = "guest-devices"     // it gives its VMs the devices and settings that NeedsGuestDevices names
	FeatureMigrationControl = "migration-control" // it limits a live migration's bandwidth, and leaves an evicted VM running if that fails
	FeatureReplaceOffline   = "replace-offline"   // it follows a placement hint that replaces an out-of-sync replica
	FeatureHeaderMAC        = "header-mac"        // it keeps the MAC of an encryption header
	FeatureBackupLimits     = "backup-limits"     // it obeys a repository's bandwidth limit, leaves disks out of backups, and drills without scratch volumes
	FeatureStandbys         = "standbys"          // it updates standbys, and obeys a read-only registration
	featurePausedMigration  = "paused-migration"  // it keeps a paused VM paused through a live migration
)

// Features returns the features of a host of this version.
func Features() []string {
	return []string{
		FeatureTasks,
		FeatureManyLayers,
		FeatureMergeDown,
		FeatureEmptyChunks,
		FeatureNICSettings,
		FeatureVhostUser,
		FeatureReplaceOffline,
		FeatureHardware,
		FeatureGuestDevices,
		FeatureMigrationControl,
		FeatureHeaderMAC,
		FeatureBackupLimits,
		FeatureStandbys,
		featurePausedMigration,
	}
}

// CheckHostRelease refuses a host of a release before 1.2.0. Outside [Apply], code can therefore rely
// on the features of that release.
func CheckHostRelease(h *pb.Host) error {
	if h == nil || HasFeature(h, FeatureStandbys) {
		return nil
	}
	return status.Errorf(status.Unsupported, "host %s runs a release before 1.2.0, which this cluster no longer serves: "+
		"install the cluster's release there, and restart the host", h.Name)
}

// HasFeature reports whether a host, which may be nil, has registered a feature.
func HasFeature(h *pb.Host, feature string) bool { return slices.Contains(h.GetFeatures(), feature) }
