package cinder_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// nodeTimeout bounds the run time of the user-mode Linux machine.
const nodeTimeout = 10 * time.Minute

// A volume is connected as a block device on a compute node. The node runs user-mode Linux, because
// the test machine's kernel may have no NBD client.
func TestLongComputeNode(t *testing.T) {
	testenv.Long(t)
	testenv.Root(t)
	testenv.Programs(t, "linux.uml", "/usr/lib/uml/modules", "mkfs.ext4", "insmod", "ip")
	bin, err := filepath.Abs(testenv.Binary(t))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), nodeTimeout)
	defer cancel()
	dir := t.TempDir()
	folder, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	disk := filepath.Join(dir, "disk")
	if err := os.WriteFile(disk, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(disk, 4<<30); err != nil { // sparse
		t.Fatal(err)
	}
	cmd := exec.CommandContext(ctx, "linux.uml", "mem=1G", "ubd0="+disk, "root=/dev/root", "rootfstype=hostfs", "rootflags=/", "ro", "quiet",
		"init="+filepath.Join(folder, "testdata/node"), "con0=fd:0,fd:1", "con=null", "uml_dir="+dir,
		"CAIRN_BIN="+bin)
	cmd.Env = append(os.Environ(), "TMPDIR="+dir) // user-mode Linux keeps its memory in a file there
	cmd.WaitDelay = 10 * time.Second
	// Each process of the machine is one here too, and would outlive a kernel that is killed alone.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	out, err := cmd.CombinedOutput()
	if !strings.Contains(strings.ReplaceAll(string(out), "\r", ""), "\nall is well\n") {
		t.Fatalf("%v:\n%s", err, out)
	}
}
