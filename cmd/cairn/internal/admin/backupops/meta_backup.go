package backupops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/restores"
	"github.com/cairnstore/cairn/meta/server"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Backup writes a backup of the metadata to a temporary file, verifies it by reading it back, and
// then renames it to file. name is the file's name in messages. If keyOf is not nil, the backup is
// encrypted with that repository's key.
func (s MetaBackupService) Backup(ctx context.Context, file, name string, keyOf *backup.Repo) error {
	return s.saveBackup(ctx, file, name, keyOf, func(w io.Writer) error { return s.Meta.Backup(ctx, w) })
}

// BackupOrRescue is Backup, but uses the newest log of the remaining nodes if the quorum is lost. Such a
// backup may be outdated, so it needs consent, never replaces a file, and does not go to a pipe, which might.
func (s MetaBackupService) BackupOrRescue(ctx context.Context, file, name string, keyOf *backup.Repo, consent bool) error {
	err := s.Backup(ctx, file, name, keyOf)
	if !errors.Is(err, status.Unavailable) {
		return err
	}
	n := newestSurvivor(s.Meta.Nodes(ctx))
	if n == nil {
		return err
	}
	if !consent {
		return fmt.Errorf("%w; --without-quorum saves what node %s has, which may be outdated", err, n.Name)
	}
	if _, serr := os.Lstat(file); name != file || !errors.Is(serr, os.ErrNotExist) {
		return fmt.Errorf("%w; to save what node %s has, name a file that does not exist yet", err, n.Name)
	}
	s.Say("warning: there is no quorum, so this backup has only what reached node %s", n.Name)
	return s.saveBackup(ctx, file, name, keyOf, func(w io.Writer) error { return s.Meta.BackupSurvivor(ctx, n.Addr, w) })
}

// newestSurvivor returns the node whose log would win an election. It returns nil if there is a leader.
func newestSurvivor(nodes []*pb.NodeReply) (best *pb.NodeReply) {
	for _, n := range nodes {
		switch {
		case n.LeaderAddr != "":
			return nil
		case n.LastTerm == 0 || n.Role == "none":
		case best != nil && !restores.Related(n.Lineage, best.Lineage):
			if n.Lineage.GetStartedUnixNs() > best.Lineage.GetStartedUnixNs() {
				best = n
			}
		case cmp.Or(cmp.Compare(n.LastTerm, best.GetLastTerm()), cmp.Compare(n.LastIndex, best.GetLastIndex())) > 0:
			best = n
		}
	}
	return best
}

// BackupDirectory is Backup from the directory of a stopped metadata node. It needs no cluster.
func (s MetaBackupService) BackupDirectory(ctx context.Context, dir, file, name string, keyOf *backup.Repo) error {
	return s.saveBackup(ctx, file, name, keyOf, func(w io.Writer) error { return server.BackupDirectory(dir, w) })
}

func (s MetaBackupService) saveBackup(ctx context.Context, file, name string, keyOf *backup.Repo, source func(io.Writer) error) (err error) {
	if err := checkBackupTarget(file); err != nil {
		return err
	}
	f, err := createPartial(file)
	if err != nil {
		return err
	}
	defer func() {
		if checkOwnPartial(f, file) == nil {
			err = errors.Join(err, os.Remove(f.Name()))
		}
		err = errors.Join(err, f.Close())
	}()
	if err := writeMetaBackup(ctx, f, keyOf, source); err != nil {
		return err
	}
	if err := f.Sync(); err != nil {
		return err
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return err
	}
	h, err := checkMetaBackup(name, f, keyOf)
	if err != nil {
		return err
	}
	if err := s.keepUnlessSuperseded(file, h, keyOf); err != nil {
		return err
	}
	if err := checkOwnPartial(f, file); err != nil { // a network file system may lock only for this machine
		return err
	}
	if err := os.Rename(f.Name(), file); err != nil {
		return err
	}
	if err := linux.SyncName(file); err != nil {
		return err
	}
	s.Say("%s: metadata of cluster %s up to command %d, state hash %s", name, h.Cluster, h.Index, h.Hash)
	return nil
}

// createPartial creates the temporary file of a backup to file. It removes one that a killed command
// has left, because the backup must not inherit its owner, mode or links.
func createPartial(file string) (*os.File, error) {
	left, err := lockPartial(file, 0)
	if err == nil {
		if err = errors.Join(os.Remove(left.Name()), left.Close()); err != nil {
			return nil, fmt.Errorf("cannot remove an unfinished backup: name another file: %w", err)
		}
	} else if !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	return lockPartial(file, os.O_CREATE|os.O_EXCL)
}

// flock is replaced by tests.
var flock = linux.Lock

// lockPartial opens the temporary file of a backup to file. Its lock excludes other backups to file.
func lockPartial(file string, flag int) (*os.File, error) {
	f, err := os.OpenFile(file+".partial", flag|os.O_RDWR|unix.O_NOFOLLOW, 0o600)
	if errors.Is(err, os.ErrExist) {
		return nil, errOtherBackup(file)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot write the backup: name a file in a directory that exists and is writable: %w", err)
	}
	if err := flock(f, unix.LOCK_EX|unix.LOCK_NB); errors.Is(err, unix.EWOULDBLOCK) {
		return nil, errors.Join(errOtherBackup(file), f.Close())
	} else if err != nil {
		return nil, errors.Join(status.Errorf(status.IO, "cannot lock %s against other backups (%w): name a file on a file system that has locks, or - for standard output", f.Name(), err), f.Close())
	}
	if err := checkOwnPartial(f, file); err != nil { // the lock's previous holder may have renamed or removed it
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// checkOwnPartial verifies that the temporary file's name still leads to f.
func checkOwnPartial(f *os.File, file string) error {
	opened, err := f.Stat()
	if err != nil {
		return err
	}
	named, err := os.Lstat(f.Name())
	if errors.Is(err, os.ErrNotExist) || err == nil && !os.SameFile(opened, named) {
		return errOtherBackup(file)
	}
	return err
}

func errOtherBackup(file string) error {
	return status.Errorf(status.Held, "another command is writing a backup to %s: wait for it, or name another file", file)
}

// checkBackupTarget refuses names that a rename must not replace, or that are no local files.
func checkBackupTarget(file string) error {
	st, err := os.Stat(file)
	switch {
	case strings.HasPrefix(file, "s3://"):
		return status.Errorf(status.Invalid, "%s is not a local file: name one, or - for standard output; `cairn protect` backs up the metadata to a repository", file)
	case err == nil && st.IsDir(), strings.HasSuffix(file, "/"):
		return status.Errorf(status.Exists, "%s is a directory: specify a file in it, for example %s", file, filepath.Join(file, "cairn.meta"))
	case err == nil && !st.Mode().IsRegular():
		return status.Errorf(status.Invalid, "%s is not a regular file: name one, or - for standard output", file)
	}
	if _, err := os.Readlink(file); err == nil {
		return status.Errorf(status.Invalid, "%s is a symbolic link, which the backup would replace: name the file itself, or - for standard output", file)
	}
	return checkHoldsBackup(file)
}

// checkHoldsBackup refuses a file that holds something else than a backup of the metadata.
func checkHoldsBackup(file string) error {
	start, err := linux.ReadStart(file, 64)
	if err != nil || len(start) == 0 || server.IsBackup(start) || backup.IsSealed(start) {
		return nil // keepUnlessSuperseded keeps a file that cannot be read
	}
	return status.Errorf(status.Exists, "%s already exists, and is not a backup of the metadata: name another file, or remove it", file)
}

// supersedes reports whether next is known to have everything that old has.
func supersedes(next, old server.BackupHeader) bool {
	return old.Hash == next.Hash || slices.Contains(next.Includes, old.Hash)
}

// keepUnlessSuperseded renames the backup in file if it may have something that the backup next
// lacks. Refusing would stop scheduled backups after a restore.
func (s MetaBackupService) keepUnlessSuperseded(file string, next server.BackupHeader, keyOf *backup.Repo) error {
	if err := checkHoldsBackup(file); err != nil { // it may have appeared meanwhile
		return err
	}
	if st, err := os.Lstat(file); errors.Is(err, os.ErrNotExist) || err == nil && st.Size() == 0 {
		return nil
	}
	old, unread := previousHeader(file, nil)
	if unread != nil && keyOf != nil {
		old, unread = previousHeader(file, keyOf)
	}
	kept := file + ".before-" + time.Now().UTC().Format("20060102T150405.000000Z")
	why := fmt.Sprintf("held the metadata of cluster %s up to command %d, which this backup may not include", old.Cluster, old.Index)
	byHash := file + "." + filepath.Base(old.Hash)
	switch _, err := os.Lstat(byHash); {
	case unread != nil:
		why = fmt.Sprintf("could not be read (%v), and may hold metadata that this backup lacks", unread)
	case supersedes(next, old):
		return nil
	case errors.Is(err, os.ErrNotExist):
		kept = byHash
	}
	if err := linux.Rename(file, kept); err != nil {
		return fmt.Errorf("cannot keep the backup that is in %s, so name another file: %w", file, err)
	}
	s.Say("warning: %s %s; it is now %s", file, why, kept)
	return nil
}

// previousHeader returns the header of the backup in file.
func previousHeader(file string, keyOf *backup.Repo) (server.BackupHeader, error) {
	f, err := os.Open(file)
	if err != nil {
		return server.BackupHeader{}, err
	}
	h, err := checkMetaBackup(file, f, keyOf)
	_ = f.Close() // it was only read
	if h.Hash == "" {
		return h, cmp.Or(err, errors.New("its header has no hash"))
	}
	return h, nil // a damaged backup, or one of a later release, still has a header
}

func checkMetaBackup(name string, in io.Reader, keyOf *backup.Repo) (h server.BackupHeader, err error) {
	if keyOf != nil {
		if in, err = keyOf.Unseal(name, in); err != nil {
			return h, err
		}
	}
	return server.CheckBackup(in)
}

func writeMetaBackup(ctx context.Context, to io.Writer, keyOf *backup.Repo, source func(io.Writer) error) error {
	if keyOf == nil {
		return source(to)
	}
	w, err := keyOf.Seal(ctx, to)
	if err != nil {
		return err
	}
	return errors.Join(source(w), w.Close())
}
