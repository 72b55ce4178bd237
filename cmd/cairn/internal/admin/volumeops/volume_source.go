// This file records and compares where a volume's data came from. A caller may delete the source once an
// import, a restore or a clone has succeeded, so equal settings are not enough to accept an existing volume.

package volumeops

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chunk/image"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Neither clones nor backups copy these tags. Only requests with --if-not-exists set the first two.
const (
	sourceTag   = "cairn.source"
	checksumTag = "cairn.sha256"   // that an import has verified
	SalvagedTag = "cairn.salvaged" // the backup that was restored with losses
)

func OtherSource(what, why string) error {
	return status.Errorf(status.Conflict, "%s already exists, but %s; nothing was copied, so keep the source: choose another name, or check %[1]s and remove it first", what, why)
}

// sourceRecord returns the tags that identify an imported file. detail is "" if only a checksum can do that.
func sourceRecord(from, detail string, checksum []byte) map[string]string {
	tags := map[string]string{}
	if name := fileName(from); detail != "" {
		tags[sourceTag] = fmt.Sprintf("%s (%s)", strings.ToValidUTF8(name[:min(len(name), 150)], ""), detail)
	}
	if checksum != nil {
		tags[checksumTag] = hex.EncodeToString(checksum)
	}
	return tags
}

// sourceDetail tells files of the same name apart without reading them. It returns "" for a pipe or a device.
func sourceDetail(src image.Source) (string, error) {
	if src.Path == "-" {
		return "", nil
	}
	if strings.Contains(src.Path, "://") {
		u, err := url.Parse(src.Path)
		if err != nil {
			return "", status.Errorf(status.Invalid, "%s is not a valid URL", image.ShownPath(src.Path))
		}
		u.User = nil // the rest may both select the file and be secret
		return fmt.Sprintf("URL hash %.8x", sha256.Sum256([]byte(u.String()))), nil
	}
	info, err := os.Stat(src.Path)
	if err != nil || !info.Mode().IsRegular() {
		return "", err
	}
	return fmt.Sprintf("%d bytes, modified %s", info.Size(), info.ModTime().UTC().Format(time.RFC3339Nano)), nil
}

// recordSource gives a complete volume the tags, unless it has them.
func (s VolumeService) recordSource(ctx context.Context, name string, tags map[string]string) error {
	if len(tags) == 0 {
		return nil
	}
	ctx, cancel := admin.Uninterruptible(ctx)
	defer cancel()
	v, err := s.Meta.Volume(ctx, name)
	if err == nil && !hasTags(v, tags) {
		err = s.Do(ctx, &pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{Volume: ByID(v.Id), SetTags: tags}}})
	}
	if err != nil {
		return fmt.Errorf("volume %s is complete, but its source could not be recorded: %w", name, err)
	}
	return nil
}

// checkImported compares the checksum if the request has one, and otherwise the description of the file.
func checkImported(what string, v *pb.Volume, want map[string]string) error {
	tag, noun, flags := sourceTag, "source", "--if-not-exists"
	if want[checksumTag] != "" {
		tag, noun, flags = checksumTag, "SHA-256 checksum", "--if-not-exists and --sha256"
	}
	switch has := v.Tags[tag]; {
	case want[tag] == "":
		return OtherSource(what, "a pipe or a device cannot be compared with it")
	case has == "":
		return OtherSource(what, fmt.Sprintf("has no record of its %s, which only an import with %s leaves", noun, flags))
	case has != want[tag]:
		return OtherSource(what, fmt.Sprintf("its %s is %s, not %s", noun, has, want[tag]))
	}
	return nil
}

// cloneRecord returns the sourceTag of a clone. It uses ids, because names can be reused.
func (s VolumeService) cloneRecord(ctx context.Context, parent, snapshot string) (string, error) {
	p, err := Images(s.Session).volumeOrShared(ctx, parent)
	if err != nil || snapshot == "" {
		return "clone of " + ByID(p.GetId()), err
	}
	return fmt.Sprintf("clone of %s@%s (layer %d)", ByID(p.Id), snapshot, SnapshotNamed(p, snapshot).GetId()), nil
}

// RecordOrigin records the parent of a new clone that the cluster flattens by itself.
func (s VolumeService) RecordOrigin(ctx context.Context, name, parent, snapshot string) error {
	v, err := s.Meta.Volume(ctx, name)
	if err != nil || v.Origin != nil && !v.Parting {
		return err
	}
	record, err := s.cloneRecord(ctx, parent, snapshot)
	if err != nil {
		return err
	}
	return s.recordSource(ctx, name, map[string]string{sourceTag: record})
}

// CompareOrigin notes a volume that is not a clone of the given snapshot, or of any snapshot of parent for "".
func (s VolumeService) CompareOrigin(ctx context.Context, d *admin.Differences, v *pb.Volume, parent, snapshot string) (err error) {
	var has string
	if v.Origin != nil {
		has, err = s.OriginName(ctx, &health.Origin{VolumeID: v.Origin.VolumeId, Layer: v.Origin.Layer})
	} else if record, err := s.cloneRecord(ctx, parent, snapshot); err != nil || v.Tags[sourceTag] == record {
		return err
	}
	if snapshot == "" {
		has, _ = ids.ParseName(has)
	} else {
		parent = ids.SnapshotName(parent, snapshot)
	}
	d.Compare("the parent of "+v.Name, has, parent)
	return err
}
