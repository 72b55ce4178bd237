package local

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metanode"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/server"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// After a metadata backup, snapshots are taken and merged, a volume is rolled back, and a clone
// is flattened and its snapshot removed. Another volume is created, and takes a name over. After the restore all read what was written last.
func TestLayersChangedAfterTheBackup(t *testing.T) {
	dir, file := t.TempDir(), filepath.Join(t.TempDir(), "backup")
	first, second, third := say("before the backup. "), say("after the backup.. "), say("last of all........")
	const grown = 700 << 20
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	upFor(t, dir, func(ctx context.Context, s *admin.Session) {
		snapshot := func(name string, volumes ...string) {
			_, err := volumeops.Snapshots(s).Create(ctx, volumeops.CreateSnapshot{Name: name, Volumes: volumes})
			must(err)
		}
		for name, key := range map[string]string{"merged": vault.Default, "rolled": "", "db": ""} {
			create(ctx, t, s, name, key)
			use(ctx, t, s, name, "host-1", writes(first))
		}
		snapshot("old", "merged", "rolled")
		must(s.Do(ctx, &pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: "merged", Snapshot: "old", Name: "flat"}}}))
		must(backupops.MetaBackups(s).Backup(ctx, file, file, nil))

		use(ctx, t, s, "flat", "host-2", reads(first))
		must(client.TellHost(ctx, s.Meta, "host-2", pb.HostControlClient.FlattenVolume, &pb.VolumeRef{Volume: "flat"}))
		use(ctx, t, s, "merged", "host-1", writes(second))
		use(ctx, t, s, "rolled", "host-1", writes(second))
		snapshot("new", "merged", "rolled")
		must(volumeops.Snapshots(s).Remove(ctx, volumeops.RemoveSnapshots{Snapshots: []string{"merged@old"}, Wait: true}))
		use(ctx, t, s, "merged", "host-1", writes(third))
		must(volumeops.Volumes(s).Detach(ctx, volumeops.DetachVolume{Name: "rolled", Force: true}))
		must(s.Do(ctx, &pb.Command{Op: &pb.Command_RollbackVolume{RollbackVolume: &pb.RollbackVolume{Volume: "rolled", Snapshot: "old"}}}))
		use(ctx, t, s, "rolled", "host-2", reads(first))
		must(volumeops.Volumes(s).Detach(ctx, volumeops.DetachVolume{Name: "db", Force: true}))
		must(s.Do(ctx, &pb.Command{Op: &pb.Command_RenameVolume{RenameVolume: &pb.RenameVolume{Volume: "db", Name: "db.old"}}}))
		create(ctx, t, s, "db", vault.Default)
		use(ctx, t, s, "db", "host-2", writes(third))
		must(s.Do(ctx, &pb.Command{Op: &pb.Command_ResizeVolume{ResizeVolume: &pb.ResizeVolume{Volume: "db", SizeBytes: grown}}}))
	})
	l, err := Open(dir)
	must(err)
	node := metanode.ServerConfig(l.metaConfig(0))
	node.Log = slog.New(slog.DiscardHandler)
	must(os.RemoveAll(node.Dir))
	_, err = server.Restore(node, file)
	must(err)
	upFor(t, dir, func(ctx context.Context, s *admin.Session) {
		if _, _, err := volumeops.Volumes(s).AttachOn(ctx, "merged@old", "host-1", false, false); !errors.Is(err, status.Held) {
			t.Errorf("a snapshot of a closed volume is attached: %v", err)
		}
		for _, name := range []string{"flat", "rolled"} { // merged is the origin of flat
			v, err := s.Meta.Volume(ctx, name)
			must(err)
			must((&volumeops.Truster{Session: s}).Trust(ctx, v))
		}
		must(volumeops.Volumes(s).TrustNamed(ctx, nil, volumeops.TrustVolumes{}))
		if v, err := s.Meta.Volume(ctx, "db"); err != nil || v.SizeBytes != grown {
			t.Errorf("the volume that was created and grown after the backup is %v: %v", v, err)
		}
		for name, text := range map[string][]byte{"db": third, "db.old": first, "merged": third, "rolled": first, "flat": first, "rolled@old": first,
			"merged@new": second, "rolled@new": second} {
			use(ctx, t, s, name, "host-2", reads(text))
		}
		if _, _, err := volumeops.Volumes(s).AttachOn(ctx, "merged@old", "host-1", false, false); err == nil || !strings.Contains(err.Error(), "no snapshot") {
			t.Errorf("a snapshot that was merged away is attached: %v", err)
		}
	})
}
