package manual_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// reinstall runs the package's maintainer scripts with private /etc, /var/lib and /run.
const reinstall = `
mkdir $ROOT/upper $ROOT/work
mount -t overlay -o lowerdir=/etc,upperdir=$ROOT/upper,workdir=$ROOT/work etc /etc
mount -t tmpfs lib /var/lib
mount -t tmpfs run /run
mkdir -p /etc/cairn
mount -t tmpfs cairn /etc/cairn
again() { sh postrm purge; sh postinst configure; }
ran_with() { mkdir -p /var/lib/cairn/identity/host-1; printf '"name": "%s"\n' "$@" >/var/lib/cairn/identity/host-1/trust.json; }

sh postinst configure
cp /etc/cairn/volume.key $ROOT/key
again
cmp /etc/cairn/volume.key $ROOT/key

ran_with meta/meta-1 host/host-1
rm /etc/cairn/volume.key
again
test -e /etc/cairn/host.toml
test ! -e /etc/cairn/volume.key

ran_with meta/meta-1 host/host-1 host/host-2
again
test ! -e /etc/cairn/host.toml
`

// Installing the package again keeps the key, does not replace a missing one, and does not
// configure a machine of a larger cluster as a cluster of its own.
func TestPackageReinstallKeepsKey(t *testing.T) {
	t.Parallel()
	testenv.Root(t)
	testenv.Programs(t, "unshare", "bash", "mount", "cmp")
	root := t.TempDir()
	if err := os.Symlink(testkit.Binary(t), filepath.Join(root, "cairn")); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "unshare", "--mount", "bash", "-eux", "-c", reinstall)
	cmd.Dir = "../../../packaging"
	cmd.Env = append(os.Environ(), "ROOT="+root, "PATH="+root+":"+os.Getenv("PATH")+":/usr/sbin:/sbin")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
}
