package csi

import (
	"context"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/kubernetes-csi/csi-test/v5/pkg/sanity"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/kube/csisuite"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/internal/linux"
)

// The official CSI sanity suite runs against the controller of a real cluster. The node service
// needs the kernel's NBD client, so it is tested in a VM by chaos/rig/guest.
func TestSanityOfController(t *testing.T) {
	testenv.Root(t) // the suite's cleanup calls NodeUnstageVolume, which unmounts
	c, err := cluster.Start(t.Context(), cluster.Config{Bin: testenv.Binary(t)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	dir, err := os.MkdirTemp("", "csi")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	serve(t, dir, filepath.Join(dir, "control.sock"), "device", "serve", "--service", dir, "--dir", c.Dir())
	socket := filepath.Join(dir, "csi.sock")
	logInAsOperator(t, c, dir)
	serve(t, dir, socket, "csi", "--controller", "--node", "here", "--service", dir, "--endpoint", "unix://"+socket)

	cfg := sanity.NewTestConfig()
	cfg.TargetPath, cfg.StagingPath = filepath.Join(dir, "target"), filepath.Join(dir, "staging")
	cfg.TestVolumeSize, cfg.TestVolumeExpandSize = 64<<20, 128<<20
	cfg.TestVolumeMutableParameters = map[string]string{"iops": "1000", "min-bandwidth": "1M"}
	if err := flag.Set("ginkgo.skip", "Node Service"); err != nil {
		t.Fatal(err)
	}
	endpoint := "unix://" + socket
	csisuite.Run(t, cfg, endpoint, endpoint)

	k := &kubernetes{c, csisuite.Dial(t, endpoint)}
	t.Run("changed blocks", k.changedBlocks)
	t.Run("class of a clone", k.cloneUsesOwnClass)
	t.Run("interrupted clone", k.interruptedClone)
	t.Run("handle of a deleted volume", k.deletedHandle)
	t.Run("clone under the name of a deleted one", k.repeatedClone)
}

// commandAt returns a command of the user whose home directory is dir.
func commandAt(t *testing.T, dir string, args ...string) *exec.Cmd {
	cmd := exec.Command(testenv.Binary(t), args...)
	cmd.Env = append(os.Environ(), "HOME="+dir, "XDG_CONFIG_HOME=")
	return cmd
}

// logInAsOperator gives the controller the role that the manual does, which the minimum undelete period binds.
func logInAsOperator(t *testing.T, c *cluster.Cluster, dir string) {
	t.Helper()
	token, err := c.Cairn(t.Context(), "user", "add", "kubernetes", "--role", "operator")
	if err != nil {
		t.Fatal(err)
	}
	if out, err := commandAt(t, dir, "login", strings.TrimSpace(token)).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

// serve runs cairn until the test ends, and returns once it listens on socket.
func serve(t *testing.T, dir, socket string, args ...string) {
	t.Helper()
	log, err := os.Create(filepath.Join(dir, args[0]+".log"))
	if err != nil {
		t.Fatal(err)
	}
	cmd := commandAt(t, dir, args...)
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
			t.Error(err)
		}
		if err := cmd.Wait(); err != nil {
			t.Errorf("cairn %s: %v", args[0], err)
		}
		if b, err := os.ReadFile(log.Name()); t.Failed() && err == nil {
			t.Logf("cairn %s said:\n%s", strings.Join(args, " "), b)
		}
		if err := log.Close(); err != nil {
			t.Error(err)
		}
	})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for !testenv.Listens(socket) {
		if linux.Sleep(ctx, 10*time.Millisecond) != nil {
			t.Fatalf("cairn %s does not listen at %s", args[0], socket)
		}
	}
}
