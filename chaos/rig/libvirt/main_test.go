package libvirt

import (
	"context"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// most limits the whole run. Anything that hangs is killed with the namespaces.
const most = 8 * time.Minute

// programs lists what the rig runs.
var programs = []string{"unshare", "ip", "busybox", "libvirtd", "virsh", "qemu-system-x86_64"}

// insideEnv marks a process as running in the namespaces, and holds the guest image's paths.
const insideEnv = "CAIRN_LIBVIRT_TEST"

// privateMounts hides the directories that libvirtd writes to, and this machine's network devices.
const privateMounts = `
for d in /run /var/lib /var/cache /var/log; do mount -t tmpfs none $d; mkdir $d/libvirt; done
mount -t sysfs none /sys
ip link set lo up
"$@" || exit $?
exit 0`

// enterErr is why the tests could not be started in private namespaces.
var enterErr error

// TestMain re-executes the tests in private namespaces if the machine has everything they need.
// Otherwise it runs them directly, and requireRig skips them.
func TestMain(m *testing.M) {
	missing := func(name string) bool { _, err := exec.LookPath(name); return err != nil }
	if os.Getenv(insideEnv) == "" && os.Geteuid() == 0 && !slices.ContainsFunc(programs, missing) {
		var code int
		if code, enterErr = enter(); enterErr == nil {
			os.Exit(code)
		}
	}
	os.Exit(m.Run())
}

// requireRig skips the test unless it is running in the rig's namespaces.
func requireRig(t *testing.T) {
	t.Helper()
	testenv.Root(t)
	testenv.Programs(t, programs...)
	if os.Getenv(insideEnv) == "" {
		testenv.Missing(t, "a guest image and private namespaces (%v)", enterErr)
	}
}

// enter runs this program again in namespaces of its own. Their init process is a shell, which reaps the QEMU
// processes that libvirtd orphans. When it exits, all remaining processes are killed.
func enter() (int, error) {
	ctx, cancel := context.WithTimeout(context.Background(), most)
	defer cancel()
	img, err := guest.Ensure(ctx, guest.Config{}) // may need the network
	if err != nil {
		return 1, err
	}
	cmd := exec.CommandContext(ctx, "unshare", append([]string{"--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "bash", "-euc", privateMounts, "bash"}, os.Args...)...)
	cmd.Env = append(os.Environ(), insideEnv+"="+img.Kernel+"\n"+img.Initrd+"\n"+img.Append)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := cmd.Run(); err != nil && cmd.ProcessState == nil {
		return 1, err
	}
	return cmd.ProcessState.ExitCode(), nil
}
