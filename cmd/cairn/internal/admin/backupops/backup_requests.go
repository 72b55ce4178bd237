// This file defines the options that operations on backups share, and the requests for restores. These are
// converted to the arguments of their tasks, whose stored form differs from the API's.

package backupops

import (
	"cmp"

	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/proto/status"
)

// InRepository names a repository to read.
type InRepository struct {
	Repository string `json:"-" path:"name" doc:"name of the repository"`
	AsOf       string `json:"-" query:"asOf" flag:"as-of" doc:"read a versioned S3 bucket as it was at this time, such as 2026-01-02 or 2026-01-02T15:04:05Z"`
}

// Ref returns the repository as a registered one.
func (in InRepository) Ref(s *admin.Session) (RepoRef, error) {
	asOf, err := ParseAsOf(in.AsOf)
	return RepoRef{Session: s, Name: in.Repository, AsOf: asOf}, err
}

// CopyLimit slows down a backup or a restore. It is part of stored task arguments.
type CopyLimit struct {
	Rate uint64 `json:"bytesPerSecond,omitempty" flag:"bwlimit,rate" doc:"copy at most this many bytes of volume data per second, such as 50M (default: no limit)"`
}

// checkRate refuses rates at which a task would seem to make no progress.
func (l CopyLimit) checkRate() error {
	if l.Rate != 0 && l.Rate < copier.Piece {
		return status.Errorf(status.Invalid, "--bwlimit is too low, because data is copied in pieces of 1 MiB: give at least 1M, or 0 for no limit")
	}
	return nil
}

// BackupOptions apply to backups of volumes and of VMs. They are part of stored task arguments.
type BackupOptions struct {
	Full bool `json:"full,omitempty" flag:"full" doc:"read the whole volumes, not only the changes"`
	volumeops.DecryptOption
	CopyLimit
}

// SalvageOption makes the most of a damaged backup.
type SalvageOption struct {
	Salvage bool `json:"salvage,omitempty" flag:"salvage" doc:"write zeros for what is missing or damaged, list those ranges, and fail if there are any; the result stays"`
}

// RestoreOptions apply to each volume that a restore creates.
type RestoreOptions struct {
	Replicas    uint32 `json:"replicas,omitempty" flag:"replicas" doc:"number of replicas of each new volume, 1 to 5 (default: as many as the original had)"`
	Key         string `json:"encryptedWith,omitempty" flag:"encrypt,joined" doc:"encrypt each new volume; --encrypt=NAME selects the [[key]] that wraps its key"`
	Unencrypted bool   `json:"unencrypted,omitempty" flag:"no-encrypt" doc:"do not encrypt, although the original was encrypted; a tenant's own key still applies"`
	SalvageOption
	CopyLimit
}

func (o RestoreOptions) arguments(from, name string, tenant *string) (RestoreBackup, error) {
	return RestoreBackup{Backup: from, Name: name, Tenant: tenant, Replicas: o.Replicas, Key: o.Key, Unencrypted: o.Unencrypted, Salvage: o.Salvage, Rate: o.Rate}, o.checkRate()
}

// RestoreNewVolume describes the restore of a backup to a new volume.
type RestoreNewVolume struct {
	request.Creates `unless:"into"`

	Backup string  `json:"backup" doc:"VOLUME@ID, or VOLUME for its latest backup"`
	Name   string  `json:"name" doc:"name of the new volume"`
	Tenant *string `json:"tenant,omitempty" flag:"tenant" doc:"tenant that owns the volume, or '' for none (default: the original's)"`
	RestoreOptions
}

// RestoreNewVM describes the restore of a backup to a new VM.
type RestoreNewVM struct {
	request.Creates `unless:"into"`

	Backup       string `json:"backup" doc:"VM@ID, or VM for its latest backup"`
	Name         string `json:"name,omitempty" doc:"name of the new VM (default: the original's)"`
	NewAddresses bool   `json:"newAddresses,omitempty" flag:"new-addresses" doc:"give the NICs new MAC and IP addresses, and the guest a new cloud-init instance ID"`
	vmops.VMCopy
	RestoreOptions

	// TrustDefinition has no effect on a task, which any operator may start.
	TrustDefinition bool `json:"-" flag:"trust-definition" doc:"if REPO is the location of a tenant's repository, allow settings that the tenant may not choose"`
}

func (r RestoreNewVM) vmArguments() (RestoreVM, error) {
	each, err := r.arguments(r.Backup, r.Name, r.Tenant)
	nics, nicErr := vmops.ParseNICs(r.NICs)
	return RestoreVM{RestoreBackup: each, Hostname: r.Hostname, NICs: nics, NoNICs: r.NoNICs, NewAddresses: r.NewAddresses, Without: r.Without, Crossing: r.Crossing,
		trusted: r.TrustDefinition}, cmp.Or(err, nicErr)
}

// RestoreIntoVolume describes a restore into an existing volume.
type RestoreIntoVolume struct {
	Backup string `json:"backup" doc:"VOLUME@ID, or VOLUME for its latest backup"`
	Into   string `json:"into" doc:"detached volume to overwrite"`
	admin.Seen
	OverwriteOption
	volumeops.DecryptOption
	CopyLimit
}
