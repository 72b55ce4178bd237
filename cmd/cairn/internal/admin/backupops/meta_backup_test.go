package backupops

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"encoding/json"
	"errors"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/meta/server"
	"github.com/cairnstore/cairn/proto/status"
)

func TestMetaBackupExplainsThatItNeedsAFile(t *testing.T) {
	const to = "s3://bucket/cairn.meta"
	if err := (MetaBackupService{}).Backup(t.Context(), to, to, nil); err == nil || !strings.Contains(err.Error(), "cairn protect") {
		t.Error(err)
	}
}

// The rename would replace the node itself, also that of /dev/null.
func TestMetaBackupRefusesASpecialFile(t *testing.T) {
	fifo := filepath.Join(t.TempDir(), "fifo")
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := (MetaBackupService{}).Backup(t.Context(), fifo, fifo, nil); err == nil || !strings.Contains(err.Error(), "- for standard output") {
		t.Error(err)
	}
}

// metaBackupWith returns a valid backup whose header has been edited.
func metaBackupWith(t *testing.T, edit func(*server.BackupHeader)) []byte {
	t.Helper()
	packed, err := os.ReadFile("../../../../../meta/server/testdata/formats/backup-state7.gz")
	if err != nil {
		t.Fatal(err)
	}
	z, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		t.Fatal(err)
	}
	b, err := io.ReadAll(z)
	if err != nil {
		t.Fatal(err)
	}
	h, err := server.CheckBackup(bytes.NewReader(b))
	if err != nil {
		t.Fatal(err)
	}
	edit(&h)
	head, err := json.Marshal(h)
	if err != nil {
		t.Fatal(err)
	}
	out := append(binary.BigEndian.AppendUint32(bytes.Clone(b[:8]), uint32(len(head))), head...)
	out = binary.BigEndian.AppendUint32(out, crc32.Checksum(head, crc32.MakeTable(crc32.Castagnoli)))
	return append(out, b[16+binary.BigEndian.Uint32(b[8:]):]...)
}

// saveMetaBackup saves b, and calls midway when half of it is written.
func saveMetaBackup(t *testing.T, file string, b []byte, midway func() error) error {
	return MetaBackups((&admin.Session{Say: t.Logf})).saveBackup(t.Context(), file, file, nil, func(w io.Writer) error {
		_, err := w.Write(b[:len(b)/2])
		if err == nil && midway != nil {
			err = midway()
		}
		if err == nil {
			_, err = w.Write(b[len(b)/2:])
		}
		return err
	})
}

// Nodes whose directories were reverted reach the same term and index again, with other commands.
func TestMetaBackupKeepsABackupOfAnotherHistory(t *testing.T) {
	old := metaBackupWith(t, func(h *server.BackupHeader) { h.Hash, h.Index, h.Term = "old", 1, 1 })
	sealed := []byte(`{"format":"cairn-backup", with another key`)
	for name, c := range map[string]struct {
		file     []byte
		includes []string
		kept     bool
	}{
		"the same history":    {old, []string{"older", "old"}, false},
		"the same state":      {metaBackupWith(t, func(*server.BackupHeader) {}), nil, false},
		"an empty file":       {nil, nil, false},
		"another history":     {old, []string{"older"}, true},
		"a damaged header":    {old[:20], []string{"old"}, true},
		"an encrypted backup": {sealed, nil, true},
	} {
		file := filepath.Join(t.TempDir(), "cairn.meta")
		next := metaBackupWith(t, func(h *server.BackupHeader) { h.Includes = c.includes })
		for range 2 { // a kept file is not replaced either
			if err := errors.Join(os.WriteFile(file, c.file, 0o600), saveMetaBackup(t, file, next, nil)); err != nil {
				t.Fatal(err)
			}
		}
		if kept, err := filepath.Glob(file + ".*"); err != nil || len(kept) != map[bool]int{true: 2}[c.kept] {
			t.Errorf("%s: kept %v, %v", name, kept, err)
		}
	}
}

func TestMetaBackupRefusesAFileThatIsNoBackup(t *testing.T) {
	for _, late := range []bool{false, true} {
		file := filepath.Join(t.TempDir(), "db.raw")
		midway := func() error { return os.WriteFile(file, []byte("a disk"), 0o600) }
		if !late {
			if err := midway(); err != nil {
				t.Fatal(err)
			}
			midway = func() error { return errors.New("the backup has begun") }
		}
		err := saveMetaBackup(t, file, metaBackupWith(t, func(*server.BackupHeader) {}), midway)
		if b, _ := os.ReadFile(file); status.Of(err) != status.Exists || string(b) != "a disk" {
			t.Errorf("late %v: the file starts with %.8q: %v", late, b, err)
		}
	}
}

func TestMetaBackupNeedsItsLock(t *testing.T) {
	defer func(real func(*os.File, int) error) { flock = real }(flock)
	flock = func(*os.File, int) error { return syscall.ENOLCK }
	file := filepath.Join(t.TempDir(), "cairn.meta")
	if err := saveMetaBackup(t, file, metaBackupWith(t, func(*server.BackupHeader) {}), nil); !errors.Is(err, syscall.ENOLCK) {
		t.Error(err)
	}
}

// Permissions do not stop root, so links that appear during the backup stand in for the faults.
func TestMetaBackupKeepsAFileThatItCannotRead(t *testing.T) {
	next := metaBackupWith(t, func(*server.BackupHeader) {})
	for fault, target := range map[string]string{"open fails": "cairn.meta", "read fails": "."} {
		file := filepath.Join(t.TempDir(), "cairn.meta")
		if err := saveMetaBackup(t, file, next, func() error { return os.Symlink(target, file) }); err != nil {
			t.Fatalf("%s: %v", fault, err)
		}
		if b, err := os.ReadFile(file); err != nil || !bytes.Equal(b, next) {
			t.Errorf("%s: the file is not the new backup: %v", fault, err)
		}
		kept, err := filepath.Glob(file + ".before-*")
		if err != nil || len(kept) != 1 {
			t.Fatalf("%s: kept %v, %v", fault, kept, err)
		}
		if got, err := os.Readlink(kept[0]); err != nil || got != target {
			t.Errorf("%s: %s is not the previous file: %v", fault, kept[0], err)
		}
	}
}

func TestOverlappingMetaBackupsLeaveOneWholeFile(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "cairn.meta")
	first := metaBackupWith(t, func(*server.BackupHeader) {})
	second := metaBackupWith(t, func(h *server.BackupHeader) { h.Members = append(h.Members, server.Peer{ID: "added"}) })
	if err := os.WriteFile(file+".partial", append(second, second...), 0o600); err != nil { // left by a killed command
		t.Fatal(err)
	}
	err := saveMetaBackup(t, file, first, func() error {
		if err := saveMetaBackup(t, file, second, nil); status.Of(err) != status.Held {
			t.Errorf("the second backup: %v", err)
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
	if b, err := os.ReadFile(file); err != nil || !bytes.Equal(b, first) {
		t.Errorf("the file is not the first backup: %v", err)
	}
	if files, err := os.ReadDir(dir); err != nil || len(files) != 1 {
		t.Errorf("%v, %v", files, err)
	}
}

// If locks do not reach other machines, a second backup replaces the temporary file of the first.
func TestMetaBackupLeavesTheTemporaryFileOfAnotherAlone(t *testing.T) {
	file := filepath.Join(t.TempDir(), "cairn.meta")
	whole := metaBackupWith(t, func(*server.BackupHeader) {})
	if err := saveMetaBackup(t, file, whole, nil); err != nil {
		t.Fatal(err)
	}
	err := saveMetaBackup(t, file, whole, func() error {
		return errors.Join(os.Remove(file+".partial"), os.WriteFile(file+".partial", whole[:len(whole)/2], 0o600))
	})
	if status.Of(err) != status.Held {
		t.Errorf("the overtaken backup: %v", err)
	}
	if b, err := os.ReadFile(file); err != nil || !bytes.Equal(b, whole) {
		t.Errorf("the previous backup is not intact: %v", err)
	}
	if _, err := os.Stat(file + ".partial"); err != nil {
		t.Errorf("the other backup has lost its file: %v", err)
	}
}

// Checking the previous backup reads all of it, and ends with a warning if it is kept.
func TestMetaBackupNoticesChangesWhileItChecksThePreviousOne(t *testing.T) {
	for name, c := range map[string]struct {
		change func(dir string) error
		held   bool
	}{
		"another backup": {func(dir string) error {
			partial := filepath.Join(dir, "cairn.meta.partial")
			return errors.Join(os.Remove(partial), os.WriteFile(partial, []byte("half"), 0o600))
		}, true},
		"an unusable directory": {func(dir string) error {
			return errors.Join(os.Rename(dir, dir+".away"), os.WriteFile(dir, nil, 0o600))
		}, false},
	} {
		dir := t.TempDir()
		file := filepath.Join(dir, "cairn.meta")
		if err := os.WriteFile(file, metaBackupWith(t, func(h *server.BackupHeader) { h.Hash = "other" }), 0o600); err != nil {
			t.Fatal(err)
		}
		s := &admin.Session{Say: func(string, ...any) {
			if err := c.change(dir); err != nil {
				t.Error(err)
			}
		}}
		err := MetaBackups(s).saveBackup(t.Context(), file, file, nil, func(w io.Writer) error {
			_, err := w.Write(metaBackupWith(t, func(*server.BackupHeader) {}))
			return err
		})
		if err == nil || (status.Of(err) == status.Held) != c.held {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestMetaBackupInheritsNothingFromALeftoverFile(t *testing.T) {
	file, other := filepath.Join(t.TempDir(), "cairn.meta"), filepath.Join(t.TempDir(), "other")
	if err := errors.Join(os.WriteFile(other, []byte("other"), 0o600), os.Chmod(other, 0o666), os.Link(other, file+".partial")); err != nil {
		t.Fatal(err)
	}
	if err := saveMetaBackup(t, file, metaBackupWith(t, func(*server.BackupHeader) {}), nil); err != nil {
		t.Fatal(err)
	}
	if st, err := os.Stat(file); err != nil || st.Mode().Perm() != 0o600 {
		t.Errorf("the backup is not private: %v", err)
	}
	if b, err := os.ReadFile(other); err != nil || string(b) != "other" {
		t.Errorf("the backup has overwritten a linked file: %v", err)
	}
}

// The rename would replace the link, and leave its target outdated.
func TestMetaBackupRefusesASymbolicLink(t *testing.T) {
	link, target := filepath.Join(t.TempDir(), "link"), filepath.Join(t.TempDir(), "cairn.meta")
	if err := errors.Join(os.WriteFile(target, nil, 0o600), os.Symlink(target, link)); err != nil {
		t.Fatal(err)
	}
	if err := saveMetaBackup(t, link, metaBackupWith(t, func(*server.BackupHeader) {}), nil); status.Of(err) != status.Invalid {
		t.Error(err)
	}
}

// A metadata backup refuses a directory as its target and leaves nothing in it.
func TestMetaBackupRefusesDirectory(t *testing.T) {
	d := t.TempDir()
	for _, name := range []string{d, d + "/"} {
		if err := MetaBackups((&admin.Session{})).Backup(t.Context(), name, name, nil); status.Of(err) != status.Exists || !strings.Contains(err.Error(), filepath.Join(d, "cairn.meta")) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if left, err := os.ReadDir(d); err != nil || len(left) > 0 {
		t.Errorf("left: %v, %v", left, err)
	}
}
