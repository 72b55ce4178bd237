package linux

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

func TestMissingMountsAreRefused(t *testing.T) {
	dir, _ := resolve(t.TempDir())
	t.Chdir(dir)
	write := func(name, text string) error {
		return os.WriteFile(name, []byte(strings.ReplaceAll(text, "DIR", dir)), 0o600)
	}
	if err := errors.Join(os.Mkdir("nas", 0o700), os.Symlink("nas", "link"), os.Mkdir("real", 0o700), os.Symlink("real", "alias"),
		write("fstab", "a / ext4\n\nb none swap\n#c DIR/old nfs\nd DIR/nas/ nfs\ne DIR/my\\040disk ext4\nf DIR/up xfs\ng DIR/up/inner xfs\nh DIR/alias xfs\n"),
		write("x.mount", "[Mount]\nWhere=DIR/unit\n"), write("mounts", "f DIR/up xfs\nh DIR/real xfs\n")); err != nil {
		t.Fatal(err)
	}
	tables := mountTables{"fstab", "*.mount", "mounts"}
	for path, refused := range map[string]bool{"nas": true, "nas/a/b": true, "link/a": true, "my disk/a": true, "up/inner/a": true, "unit/a": true,
		"nasty": false, "old/a": false, "up/a": false, "alias/a": false, ".": false} {
		if err := tables.checkMounted(path); (status.Of(err) == status.Conflict) != refused {
			t.Errorf("%s: %v", path, err)
		}
	}
	if InMemory(os.DevNull) || InMemory(filepath.Join(dir, "a", "b")) != InMemory(dir) {
		t.Error("a device or a new path is misjudged")
	}
}
