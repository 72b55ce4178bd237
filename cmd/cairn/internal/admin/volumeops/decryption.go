// This file has the check that keeps the data of encrypted volumes off unencrypted storage.

package volumeops

import (
	"fmt"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// DecryptOption is part of every request that can copy an encrypted volume to other storage.
type DecryptOption struct {
	Unencrypted bool `json:"unencrypted,omitempty" flag:"no-encrypt" doc:"allow an unencrypted copy of an encrypted volume"`
}

// Refuse returns the error for an encrypted source whose target is not, unless the caller allows that.
// remedy says how to encrypt the target, or is "".
func (o DecryptOption) Refuse(source, target, remedy string) error {
	if o.Unencrypted {
		return nil
	}
	if remedy != "" {
		remedy += ", or "
	}
	return status.Errorf(status.Conflict, "%s is encrypted, and %s is not: %sallow an unencrypted copy with --no-encrypt", source, target, remedy)
}

// CheckVolumes is refuse for the first of the volumes that is encrypted.
func (o DecryptOption) CheckVolumes(target, remedy string, volumes ...*pb.Volume) error {
	for _, v := range volumes {
		if policy.Encrypted(v) {
			return o.Refuse("volume "+v.Name, target, remedy)
		}
	}
	return nil
}

// CheckRegistered checks a backup to a registered repository.
func (o DecryptOption) CheckRegistered(row *pb.Repository, volumes ...*pb.Volume) error {
	if row.Encrypted {
		return nil
	}
	return o.CheckVolumes("repository "+row.Name, "choose an encrypted repository", volumes...)
}

// CheckInto checks a restore into a volume, which is nil if it is new. key is that of the backup's volume.
func (o DecryptOption) CheckInto(backup, key string, v *pb.Volume) error {
	if key == "" || v == nil || v.WrappedBy != "" {
		return nil
	}
	return o.Refuse("the volume of backup "+backup, "volume "+v.Name, fmt.Sprintf("encrypt it first with `cairn volume rekey %s`", v.Name))
}

// CheckUnrecorded checks an unencrypted copy of a backup without settings, whose volume may have been encrypted.
// remedy is as in refuse.
func (o DecryptOption) CheckUnrecorded(backup, remedy string) error {
	return o.Refuse("backup "+backup+" is from an earlier release and does not record whether its volume", "the copy", remedy)
}

// OpenFunc opens a repository that is not registered. It creates an unencrypted one only if create is set.
type OpenFunc func(create bool) (*backup.Repo, error)
