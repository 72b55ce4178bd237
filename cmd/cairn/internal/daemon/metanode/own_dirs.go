// This file gives a node's directories to its account.
//
// Each directory belongs to root and the node's group, with mode 0770, and its contents to the node's
// user. Once a directory has that group, root trusts nothing in it.

package metanode

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// ownDirs returns the directories that the node writes. None is inside another.
func ownDirs(cfg *config.MetaNode) []string {
	dir, keys := absolute(cfg.Dir), absolute(cfg.IdentityDir())
	if rel, err := filepath.Rel(dir, keys); err == nil && filepath.IsLocal(rel) {
		return []string{dir}
	}
	return []string{dir, keys}
}

func absolute(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		return abs
	}
	return path
}

// ownName matches what nodes create in their directories, and what is commonly found beside it.
var ownName = lazy.Regexp(`^(lock|raft\.db|state|snapshots|backups|identity|superseded|cluster-id|ticket|history\.gz|lost\+found|(key|next|http)\.pem|.*\.(json|log|before-join))(\..*)?$`)

// adopt gives the account those of the node's directories that it does not have yet. An error
// says why the node must stay root. It does not depend on anything that the account can change.
func (a account) adopt(cfg *config.MetaNode) error {
	switch {
	case cfg.HTTPBackups == "":
	case !strings.HasPrefix(cfg.HTTPBackups, "s3://"):
		return errors.New("http_backups is a directory, which the node shares with root's commands (an s3:// or a registered repository needs no root)")
	case os.Getenv("AWS_PROFILE")+os.Getenv("AWS_DEFAULT_PROFILE")+os.Getenv("AWS_SHARED_CREDENTIALS_FILE") != "":
		return errors.New("AWS_PROFILE or AWS_SHARED_CREDENTIALS_FILE takes the credentials for http_backups from root's files " +
			"(AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY need no root)")
	}
	shared := absolute(filepath.Dir(config.IdentityDir(cfg.Dir, cfg.ID))) // also holds the host's identity
	for _, dir := range ownDirs(cfg) {
		if err := errors.Join(a.checkParents(dir, shared), a.checkNames(dir)); err != nil {
			return err
		}
	}
	for _, dir := range ownDirs(cfg) {
		if err := makeParents(dir, shared); err != nil {
			return err
		}
		if a.has(dir) {
			continue
		}
		if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
		if err := errors.Join(os.Chown(dir, 0, -1), os.Chmod(dir, 0o700)); err != nil {
			return err
		}
		if err := a.ownContents(dir, true); err != nil {
			return err
		}
		if err := os.Chown(dir, 0, a.gid); err != nil {
			return err
		}
	}
	for _, dir := range ownDirs(cfg) {
		if err := errors.Join(os.Chown(dir, 0, a.gid), os.Chmod(dir, 0o770)); err != nil {
			return err
		}
	}
	return nil
}

func owner(st fs.FileInfo) account {
	sys := st.Sys().(*syscall.Stat_t)
	return account{int(sys.Uid), int(sys.Gid)}
}

func (a account) has(dir string) bool {
	st, err := os.Stat(dir)
	return err == nil && owner(st).gid == a.gid
}

// checkParents checks that the account can reach dir, and cannot replace it. makeParents opens shared.
func (a account) checkParents(dir, shared string) error {
	var problem error
	err := eachStep(dir, func(path string, st fs.FileInfo) {
		switch target, err := os.Stat(dir); {
		case problem != nil, err == nil && os.SameFile(st, target), !st.IsDir():
		case owner(st).uid == a.uid:
			problem = fmt.Errorf("%s belongs to the node's user, who could replace %s (`chown root %s` prevents that)", path, dir, ids.ShellWord(path))
		case st.Mode()&0o001 == 0 && path != shared:
			problem = fmt.Errorf("the node's user cannot reach %s (`chmod o+x %s` allows that)", dir, ids.ShellWord(path))
		}
	})
	return errors.Join(problem, err)
}

// eachStep calls visit for everything that exists on the way to an absolute path, the path
// included, and follows symbolic links.
func eachStep(path string, visit func(string, fs.FileInfo)) error {
	const maxLinks = 40 // as in the kernel
	for todo, links := []string{path}, 0; len(todo) > 0; todo = todo[1:] {
		for p := todo[0]; p != filepath.Dir(p); p = filepath.Dir(p) {
			st, err := os.Lstat(p)
			if errors.Is(err, fs.ErrNotExist) {
				continue
			} else if err != nil {
				return err
			}
			if visit(p, st); st.Mode()&fs.ModeSymlink == 0 {
				continue
			}
			to, linkErr := os.Readlink(p)
			parent, err := filepath.EvalSymlinks(filepath.Dir(p))
			if links++; links > maxLinks {
				err = &fs.PathError{Op: "resolve", Path: path, Err: unix.ELOOP}
			}
			if err := errors.Join(linkErr, err); err != nil {
				return err
			}
			if !filepath.IsAbs(to) {
				to = filepath.Join(parent, to)
			}
			todo = append(todo, filepath.Clean(to))
		}
	}
	return nil
}

// checkNames refuses to give away a directory that the node shares with something else.
func (a account) checkNames(dir string) error {
	if a.has(dir) {
		return nil
	}
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if !ownName().MatchString(e.Name()) || e.Type()&fs.ModeSymlink != 0 {
			return fmt.Errorf("%s is a link or not a file of the node, which needs its directory for itself", filepath.Join(dir, e.Name()))
		}
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// makeParents creates the missing parents of dir. Everyone may pass through those, and through shared.
func makeParents(dir, shared string) error {
	parent := filepath.Dir(dir)
	st, err := os.Stat(parent)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if err := makeParents(parent, shared); err != nil {
			return err
		}
		if err := os.Mkdir(parent, 0o700); err != nil && !errors.Is(err, fs.ErrExist) { // the host may start at the same time
			return err
		}
		return os.Chmod(parent, 0o711)
	case err == nil && parent == shared && st.Mode()&0o011 != 0o011:
		return os.Chmod(parent, st.Mode()|0o011)
	}
	return err
}

// ownContents gives the files and directories beneath dir to the account, also those that root has
// created since the last start. It follows no symbolic link. Unless only root could write to dir so
// far, it refuses a hard link, which may be to a file of root's.
func (a account) ownContents(dir string, trusted bool) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(a.ownEntries(d, trusted), d.Close())
}

func (a account) ownEntries(dir *os.File, trusted bool) error {
	names, err := dir.Readdirnames(0)
	for _, name := range names {
		if err == nil {
			err = a.ownEntry(dir, name, trusted)
		}
	}
	return err
}

func (a account) ownEntry(dir *os.File, name string, trusted bool) (err error) {
	path := filepath.Join(dir.Name(), name)
	fd, err := unix.Openat(int(dir.Fd()), name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return &fs.PathError{Op: "open", Path: path, Err: err}
	}
	defer func() { err = errors.Join(err, unix.Close(fd)) }()
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return &fs.PathError{Op: "stat", Path: path, Err: err}
	}
	kind := st.Mode & unix.S_IFMT
	switch {
	case kind != unix.S_IFDIR && kind != unix.S_IFREG, int(st.Uid) == a.uid:
	case kind == unix.S_IFREG && st.Nlink > 1 && !trusted:
		return status.Errorf(status.Permission, "%s is a hard link to another user's file: remove it, or replace it with a copy", path)
	default:
		if err := unix.Fchownat(fd, "", a.uid, a.gid, unix.AT_EMPTY_PATH); err != nil {
			return &fs.PathError{Op: "chown", Path: path, Err: err}
		}
	}
	if kind != unix.S_IFDIR {
		return nil
	}
	subFD, err := unix.Openat(fd, ".", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return &fs.PathError{Op: "open", Path: path, Err: err}
	}
	sub := os.NewFile(uintptr(subFD), path)
	return errors.Join(a.ownEntries(sub, trusted), sub.Close())
}

// checkNoLinks keeps a node that runs as root from following a link that its user has left behind.
func checkNoLinks(cfg *config.MetaNode) error {
	if os.Geteuid() != 0 {
		return nil
	}
	for _, dir := range ownDirs(cfg) {
		err := filepath.WalkDir(dir+"/", func(path string, e fs.DirEntry, err error) error {
			if err != nil || e.Type()&fs.ModeSymlink == 0 {
				return nil // the node reports what it cannot read
			}
			if st, err := e.Info(); err == nil && owner(st).uid != 0 {
				return status.Errorf(status.Permission, "%s is a symbolic link that root did not create, and the node would follow it as root: remove it, or confirm it with `chown -h root %s`", path, ids.ShellWord(path))
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
