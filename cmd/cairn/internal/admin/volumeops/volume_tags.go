// This file keeps users from setting the tags by which cairn recognizes its own volumes.

package volumeops

import (
	"context"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/status"
)

// checkUserTags refuses to give a volume an internal tag, or another value for one. volume is "" for a
// new one.
func (s VolumeService) checkUserTags(ctx context.Context, volume string, tags map[string]string) error {
	for _, name := range []string{ImageTag, SeedTag, RestoringTag, sourceTag, checksumTag, SalvagedTag} {
		value, set := tags[name]
		if set && volume != "" {
			v, err := s.Meta.Volume(ctx, volume)
			if err != nil {
				return err
			}
			old, has := v.Tags[name]
			set = !has || old != value
		}
		if set {
			return status.Errorf(status.Invalid, "the tag %s is reserved, because cairn marks its own volumes with it: choose another name", name)
		}
	}
	return nil
}

// RestoredFrom is the tag that names the backup from which a volume was restored.
const RestoredFrom = state.RestoredFromTag

// RestoringTag marks the volumes of a VM's restore until the VM exists. Its value identifies the
// restore, so that only a repetition of the same command takes them over.
const RestoringTag = "cairn.vm-restore"

// SeedTag marks a VM's auxiliary volumes.
const SeedTag = state.AuxiliaryTag
