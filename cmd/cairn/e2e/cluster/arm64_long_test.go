package cluster_test

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// emulated returns a program that runs the arm64 build. cairn starts copies of itself, so the kernel must
// know the emulator. If it does not, each run registers it in a user namespace, which leaves the machine alone.
func emulated(c *testkit.Cluster) string {
	program := os.Getenv("CAIRN_ARM64")
	if program == "" {
		testenv.Missing(c.T, "CAIRN_ARM64, the arm64 build")
	}
	if exec.Command(program, "version").Run() == nil {
		return program
	}
	testenv.Programs(c.T, "qemu-aarch64", "unshare")
	register := wrap(c, "register", fmt.Sprintf(`mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
printf %%s ":arm64:M:18:\xb7\x00::$(command -v qemu-aarch64):P" >/proc/sys/fs/binfmt_misc/register
exec %q "$@"`, program))
	program = wrap(c, "arm64", fmt.Sprintf(`exec unshare --map-root-user --mount %q "$@"`, register))
	if out, err := exec.Command(program, "version").CombinedOutput(); err != nil {
		testenv.Missing(c.T, "Linux 6.7 or the package qemu-user-binfmt: %v: %s", err, out)
	}
	return program
}

// A cluster is killed, and continues on the other architecture with the same stores, staging areas and
// metadata. Each architecture reads the encrypted volume and restores the backup that the other has written.
// The commands always run natively, so their connections cross the architectures too.
func TestLongARM64(t *testing.T) {
	testenv.Long(t)
	dir := testkit.Dir(t)
	files := testkit.At(t, dir)
	native, arm64 := files.Program, emulated(files)
	files.Must(os.WriteFile(files.Beside("passphrase"), []byte("some long words"), 0o600))
	var last string
	var want []byte
	for i, program := range []string{arm64, native, arm64} {
		t.Setenv("CAIRN_BIN", program)
		c := testkit.Up(t, dir, "--meta-nodes", "1")
		c.Program = native
		if i == 0 {
			c.OK("repo", "add", "nas", c.Beside("repo"), "--hosts", "all", "--passphrase-file", c.Beside("passphrase"))
		} else {
			c.OK("backup", "restore", "nas", last, last+"-restored")
			if !bytes.Equal(c.Image(last), want) || !bytes.Equal(c.Image(last+"-restored"), want) {
				t.Fatalf("%s or its backup differs on the other architecture", last)
			}
		}
		last = fmt.Sprint("v", i)
		c.OK("volume", "create", last, "--size", "8M", "--encrypt")
		l := startMovingLoad(t, c.OK("volume", "attach", last, "--host", "host-1"))
		c.OK("backup", "create", last, "nas")
		l.awaitProgress(t)
		l.verify(c)
		c.OK("backup", "create", last, "nas")
		want = c.Image(last)
		c.InSync(last)
		c.Kill()
	}
}
