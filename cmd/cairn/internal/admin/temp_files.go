// This file provides temporary files, including decrypted copies of encrypted files.

package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chunk/backup"
)

// InTemporary calls f with a file name in a new temporary directory, and then removes the
// directory.
func InTemporary(f func(file string) error) error {
	dir, err := os.MkdirTemp("", "cairn-")
	if err != nil {
		return err
	}
	return errors.Join(f(filepath.Join(dir, "pipe")), os.RemoveAll(dir))
}

// Decrypted calls f with a decrypted copy of file, or with file itself if it is not
// encrypted.
func Decrypted(ctx context.Context, given *backup.Passphrase, file, name string, f func(file string) error) (err error) {
	in, err := os.Open(file)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, in.Close()) }()
	plain, encrypted, err := backup.OpenFile(ctx, name, in, given)
	if err != nil {
		return err
	}
	if !encrypted {
		return f(file)
	}
	return WithCopyInMemory(plain, f)
}

// WithCopyInMemory calls f with the name of a copy of r. The copy is in no file system, so that it leaves no
// decrypted data behind, even if the process is killed.
func WithCopyInMemory(r io.Reader, f func(file string) error) (err error) {
	fd, err := unix.MemfdCreate("cairn", unix.MFD_CLOEXEC)
	if err != nil {
		return fmt.Errorf("cannot make a file in memory: %w", err)
	}
	to := os.NewFile(uintptr(fd), fmt.Sprint("/proc/self/fd/", fd))
	defer func() { err = errors.Join(err, to.Close()) }()
	if _, err := io.CopyBuffer(struct{ io.Writer }{to}, r, make([]byte, 1<<20)); err != nil {
		return fmt.Errorf("cannot read the backup: %w", err)
	}
	return f(to.Name())
}
