package local

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metanode"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/server"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// contains returns a file under dir that contains the given bytes, or "". It skips holes.
func contains(t *testing.T, dir string, what []byte) (where string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		defer f.Close()
		for end := int64(0); ; {
			at, err := f.Seek(end, unix.SEEK_DATA)
			if errors.Is(err, unix.ENXIO) {
				return nil
			}
			if err != nil {
				return err
			}
			if end, err = f.Seek(at, unix.SEEK_HOLE); err != nil {
				return err
			}
			b := make([]byte, end-at)
			if _, err := f.ReadAt(b, at); err != nil {
				return err
			}
			if bytes.Contains(b, what) {
				where = path
			}
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	return where
}

// use hands a volume over to a host, opens it there and calls f.
func use(ctx context.Context, t *testing.T, s *admin.Session, name, host string, f func(*nbdclient.Client) error) {
	t.Helper()
	if !ids.IsSnapshot(name) {
		if err := volumeops.Volumes(s).HandOver(ctx, name, host, true); err != nil {
			t.Fatal(err)
		}
	}
	uri, _, err := volumeops.Volumes(s).AttachOn(ctx, name, host, false, false)
	if err != nil {
		t.Fatal(err)
	}
	dev, err := nbdclient.Dial(ctx, uri, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := f(dev); err != nil {
		t.Errorf("%s on %s: %v", name, host, err)
	}
	if err := dev.Close(); err != nil {
		t.Error(err)
	}
}

// writes and reads access a text at an offset that is not sector-aligned.
func writes(text []byte) func(*nbdclient.Client) error {
	return func(dev *nbdclient.Client) error {
		_, err := dev.WriteAt(text, 5000)
		return err
	}
}

func reads(text []byte) func(*nbdclient.Client) error {
	return func(dev *nbdclient.Client) error {
		got := make([]byte, len(text))
		if _, err := dev.ReadAt(got, 5000); err != nil {
			return err
		}
		if !bytes.Equal(got, text) {
			return fmt.Errorf("it reads %.40q", got)
		}
		return nil
	}
}

func say(sentence string) []byte { return bytes.Repeat([]byte(sentence), 1000) }

func create(ctx context.Context, t *testing.T, s *admin.Session, name, key string) {
	t.Helper()
	op := &pb.CreateVolume{Name: name, SizeBytes: 64 << 20, Replicas: 2, WrappedBy: key}
	if err := s.Do(ctx, &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: op}}); err != nil {
		t.Fatal(err)
	}
}

// Data written to an encrypted volume appears in no file of the cluster, and is readable after a
// restart, on another host and after a rekey. Data written to an unencrypted volume does appear,
// until that volume is encrypted too.
func TestEncryptedVolumeLeavesNoPlaintext(t *testing.T) {
	dir := t.TempDir()
	secret, open, later := say("nobody is to find this. "), say("anybody may find this! "), say("by now it is encrypted; ")
	upFor(t, dir, func(ctx context.Context, s *admin.Session) {
		create(ctx, t, s, "sealed", vault.Default)
		create(ctx, t, s, "plain", "")
		use(ctx, t, s, "sealed", "host-1", writes(secret))
		use(ctx, t, s, "plain", "host-1", writes(open))
		use(ctx, t, s, "sealed", "host-2", reads(secret))
	})
	if contains(t, dir, open[:48]) == "" {
		t.Error("the test does not find what is plain")
	}
	upFor(t, dir, func(ctx context.Context, s *admin.Session) {
		use(ctx, t, s, "sealed", "host-1", reads(secret))
		for name, text := range map[string][]byte{"sealed": secret, "plain": open} {
			use(ctx, t, s, name, "host-1", func(dev *nbdclient.Client) error {
				return cmp.Or(volumeops.Volumes(s).Rekey(ctx, volumeops.RekeyVolume{Name: name}), reads(text)(dev))
			})
		}
		use(ctx, t, s, "plain", "host-2", reads(open))
		use(ctx, t, s, "plain", "host-2", writes(later))
	})
	for _, text := range [][]byte{secret, later} {
		if at := contains(t, dir, text[:48]); at != "" {
			t.Errorf("%s has %.24q", at, text)
		}
	}
	upFor(t, dir, func(ctx context.Context, s *admin.Session) {
		use(ctx, t, s, "plain", "host-1", reads(later))
		use(ctx, t, s, "sealed", "host-2", reads(secret))
	})
}

// Snapshots and clones of an encrypted volume read correctly on any host. A host without the key
// reports that it is missing.
func TestSnapshotsOfAnEncryptedVolume(t *testing.T) {
	dir := t.TempDir()
	first, second, own := say("as it was at first. "), say("as it is by now. "), say("of the clone alone. ")
	do := func(ctx context.Context, s *admin.Session, cmd *pb.Command) {
		if err := s.Do(ctx, cmd); err != nil {
			t.Fatal(err)
		}
	}
	upFor(t, dir, func(ctx context.Context, s *admin.Session) {
		create(ctx, t, s, "v", vault.Default)
		use(ctx, t, s, "v", "host-1", writes(first))
		if _, err := volumeops.Snapshots(s).Create(ctx, volumeops.CreateSnapshot{Name: "gold", Volumes: []string{"v"}}); err != nil {
			t.Fatal(err)
		}
		use(ctx, t, s, "v", "host-1", func(dev *nbdclient.Client) error {
			return cmp.Or(volumeops.Volumes(s).Rekey(ctx, volumeops.RekeyVolume{Name: "v"}), writes(second)(dev))
		})
		use(ctx, t, s, "v@gold", "host-2", reads(first))
		do(ctx, s, &pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: "v", Snapshot: "gold", Name: "k"}}})
		use(ctx, t, s, "k", "host-2", reads(first))
		use(ctx, t, s, "k", "host-1", writes(own[:5000]))
		use(ctx, t, s, "k", "host-1", reads(append(slices.Clone(own[:5000]), first[5000:]...)))
		if err := client.TellHost(ctx, s.Meta, "host-1", pb.HostControlClient.FlattenVolume, &pb.VolumeRef{Volume: "k"}); err != nil {
			t.Error(err)
		}
		use(ctx, t, s, "k", "host-2", reads(append(slices.Clone(own[:5000]), first[5000:]...)))
		use(ctx, t, s, "v", "host-2", reads(second))
		if err := volumeops.Volumes(s).Detach(ctx, volumeops.DetachVolume{Name: "v", Force: true}); err != nil {
			t.Fatal(err)
		}
		do(ctx, s, &pb.Command{Op: &pb.Command_RollbackVolume{RollbackVolume: &pb.RollbackVolume{Volume: "v", Snapshot: "gold"}}})
		use(ctx, t, s, "v", "host-1", reads(first))
	})
	if err := os.Rename(filepath.Join(dir, "keys"), filepath.Join(dir, "elsewhere")); err != nil {
		t.Fatal(err)
	}
	upFor(t, dir, func(ctx context.Context, s *admin.Session) {
		if _, _, err := volumeops.Volumes(s).AttachOn(ctx, "v", "host-1", false, false); err == nil || !strings.Contains(err.Error(), `does not have key "default"`) {
			t.Errorf("without its key: %v", err)
		}
	})
}

// A clone of an encrypted volume for another tenant is flattened automatically, attached or not,
// and stays readable after its parent is purged.
func TestCrossTenantCloneOutlivesParent(t *testing.T) {
	upFor(t, t.TempDir(), func(ctx context.Context, s *admin.Session) {
		do := func(cmd *pb.Command) *pb.Volume {
			t.Helper()
			res, err := s.Meta.Do(ctx, cmd)
			if err != nil {
				t.Fatal(err)
			}
			return res.Volume
		}
		text, tenant := say("what both have. "), "zeta"
		create(ctx, t, s, "v", vault.Default)
		use(ctx, t, s, "v", "host-1", writes(text))
		if _, err := volumeops.Snapshots(s).Create(ctx, volumeops.CreateSnapshot{Name: "gold", Volumes: []string{"v"}}); err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"idle", "used"} {
			do(&pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: "v", Snapshot: "gold", Name: name, Tenant: &tenant}}})
		}
		use(ctx, t, s, "used", "host-2", reads(text))
		for range 5 { // a clone can be removed immediately, even while it is being flattened
			do(&pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: "v", Snapshot: "gold", Name: "x", Tenant: &tenant}}})
			if err := volumeops.Volumes(s).Remove(ctx, volumeops.RemoveVolume{Name: "x"}); err != nil {
				t.Error(err)
			}
		}
		for _, name := range []string{"idle", "used"} {
			for v := (&pb.Volume{Origin: &pb.Origin{}}); v.Origin != nil; {
				var err error
				if v, err = s.Meta.Volume(ctx, name); err != nil { // also ends the loop when the test times out
					t.Fatal(err)
				}
			}
		}
		if err := volumeops.Volumes(s).Detach(ctx, volumeops.DetachVolume{Name: "v", Force: true}); err != nil {
			t.Fatal(err)
		}
		do(&pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: "v"}}})
		for _, name := range []string{"idle", "used"} {
			use(ctx, t, s, name, "host-1", reads(text))
		}
	})
}

// A volume is encrypted after the metadata backup. After the restore, its keys are found on its
// stores: no data is lost, and the volume is not treated as unencrypted.
func TestEncryptedAfterTheBackup(t *testing.T) {
	dir, file := t.TempDir(), filepath.Join(t.TempDir(), "backup")
	plain, later := say("written in clear. "), say("and by now, sealed. ")
	upFor(t, dir, func(ctx context.Context, s *admin.Session) {
		for _, name := range []string{"v", "never"} {
			create(ctx, t, s, name, "")
			use(ctx, t, s, name, "host-1", writes(plain))
		}
		if err := backupops.MetaBackups(s).Backup(ctx, file, file, nil); err != nil {
			t.Fatal(err)
		}
		use(ctx, t, s, "v", "host-1", func(dev *nbdclient.Client) error {
			return cmp.Or(volumeops.Volumes(s).Rekey(ctx, volumeops.RekeyVolume{Name: "v"}), writes(later[:5000])(dev))
		})
		use(ctx, t, s, "v", "host-2", reads(later[:5000])) // this host's key is in the header too
	})
	l, err := Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	node := metanode.ServerConfig(l.metaConfig(0))
	node.Log = slog.New(slog.DiscardHandler)
	if err := os.RemoveAll(node.Dir); err != nil {
		t.Fatal(err)
	}
	if _, err := server.Restore(node, file); err != nil {
		t.Fatal(err)
	}
	upFor(t, dir, func(ctx context.Context, s *admin.Session) {
		for name, by := range map[string]string{"v": vault.Default, "never": ""} {
			v, err := s.Meta.Volume(ctx, name)
			if err == nil {
				err = (&volumeops.Truster{Session: s}).Trust(ctx, v)
			}
			if err != nil {
				t.Fatal(err)
			}
			if v, err = s.Meta.Volume(ctx, name); err != nil || v.WrappedBy != by {
				t.Errorf("volume %s is encrypted with %q: %v", name, v.GetWrappedBy(), err)
			}
		}
		use(ctx, t, s, "never", "host-2", reads(plain))
		use(ctx, t, s, "v", "host-2", reads(append(slices.Clone(later[:5000]), plain[5000:]...)))
		use(ctx, t, s, "v", "host-1", writes(plain))
		use(ctx, t, s, "v", "host-2", reads(plain))
	})
}

// silent is an admin.Progress that discards all updates.
type silent struct{}

func (silent) Add(int64)    {}
func (silent) Finish(error) {}

// The disk of a tenant's VM belongs to that tenant, regardless of who owns its image, so that the
// tenant's users can manage it and it counts towards the tenant's quotas.
func TestVMDiskBelongsToVMTenant(t *testing.T) {
	file := filepath.Join(t.TempDir(), "image.raw")
	if err := os.WriteFile(file, make([]byte, 1<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	upFor(t, t.TempDir(), func(ctx context.Context, s *admin.Session) {
		s.Progress = func(string, int64) admin.Progress { return silent{} }
		if err := volumeops.Images(s).Import(ctx, volumeops.ImportImage{Name: "debian", Path: file, Replicas: 2}); err != nil {
			t.Fatal(err)
		}
		vm := vmops.CreateVM{Name: "web", Image: "debian", Tenant: new("acme")}
		if _, err := vmops.VMs(s).Create(ctx, vm); err != nil {
			t.Fatal(err)
		}
		if v, err := s.Meta.Volume(ctx, "web"); err != nil || v.Tenant != "acme" {
			t.Errorf("its disk belongs to %q: %v", v.GetTenant(), err)
		}
	})
}
