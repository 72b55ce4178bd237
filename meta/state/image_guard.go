// This file keeps base images as they were imported.

package state

import (
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const imageGuardFormat = 9

// CheckNotImage refuses to change a base image. what completes "cannot".
func CheckNotImage(v *pb.Volume, what string) error {
	if _, tagged := v.Tags[ImageTag]; !tagged || snapshot(v, ImageSnapshot) == nil {
		return nil
	}
	return status.Errorf(status.Invalid, "cannot %s %s, because it is an image: change a clone from `cairn volume clone %[2]s@%[3]s NAME`, "+
		"read it with `cairn volume attach %[2]s@%[3]s`, or delete it with `cairn image rm %[2]s`", what, v.Name, ImageSnapshot)
}

func (a *apply) checkNotImage(v *pb.Volume, what string) error {
	if err := CheckNotImage(v, what); err != nil && FormatOf(a.kv) >= imageGuardFormat {
		return err
	}
	return nil
}

// checkMayKeep refuses to attach an image for a client. One that a client or a VM got before version 9
// stays usable.
func (a *apply) checkMayKeep(v *pb.Volume) error {
	inUse := v.HolderSession != "" && !v.Borrowed && !v.Maintenance
	if err := a.checkNotImage(v, "attach"); err != nil && !inUse && len(vmsUsing(a.kv, v)) == 0 {
		return err
	}
	return nil
}
