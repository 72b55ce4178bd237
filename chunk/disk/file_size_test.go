package disk

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
)

// smallFiles is a file system whose files have at most 1 MiB.
type smallFiles struct{ linux }

func (k smallFiles) truncate(f *os.File, n int64) error {
	if n > 1<<20 {
		return &os.PathError{Op: "truncate", Path: f.Name(), Err: unix.EFBIG}
	}
	return k.linux.truncate(f, n)
}

func (smallFiles) allocate(int, int64, int64) error { return unix.EFBIG }

func TestFileBeyondTheLimitOfItsFileSystem(t *testing.T) {
	path := filepath.Join(t.TempDir(), "store")
	_, tooLarge := create(smallFiles{}, path, 2<<20)
	d, err := create(smallFiles{}, path, 1<<20)
	must(t, err)
	for _, err := range []error{tooLarge, d.Extend(2<<20, false), d.Extend(2<<20, true)} {
		if status.Of(err) != status.TooBig || !strings.Contains(err.Error(), "use a smaller size") {
			t.Error(err)
		}
	}
	must(t, d.Close())
}
