package vm_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// importTalker creates a volume whose boot sector writes a line to the serial port.
func importTalker(n *testkit.Cluster, volume, line string) {
	code := []byte{0xba, 0xf8, 0x03} // mov dx, 0x3f8
	for _, b := range []byte(line + "\n") {
		code = append(code, 0xb0, b, 0xee) // mov al, b; out dx, al
	}
	disk, file := make([]byte, 1<<20), filepath.Join(n.T.TempDir(), "boot.raw")
	copy(disk, append(code, 0xf4, 0xeb, 0xfd)) // hlt, forever
	copy(disk[510:], "\x55\xaa")
	n.Must(os.WriteFile(file, disk, 0o600))
	n.OK("volume", "import", volume, file, "--format", "raw", "--replicas", "1")
}

func TestConsoleOutputReachesOnlyItsOwner(t *testing.T) {
	t.Parallel()
	testkit.NeedQEMU(t)
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	t.Cleanup(func() { n.Cairn("vm", "stop", "web", "--force") })
	layout, err := local.Open(n.Dir)
	n.Must(err)
	meta := metaclient.New(metaclient.Config{Addrs: layout.MetaAddrs()})
	defer meta.Close()
	get := func() *pb.VM {
		rep, err := meta.Query(t.Context(), &pb.QueryRequest{Q: &pb.QueryRequest_Vm{Vm: "web"}})
		n.Must(err)
		return rep.Vms[0]
	}
	says := func() bool { return strings.Contains(n.Cairn("vm", "logs", "web").Out, "secret") }
	boot := func() {
		n.OK("vm", "start", "web")
		testkit.Until(t, "the guest has written its line", says)
	}
	importTalker(n, "a", "secret\u009b2J")
	n.OK("vm", "create", "web", "--volume", "a", "--memory", "32M")
	boot()
	if out := n.OK("vm", "logs", "web"); strings.Contains(out, "\u009b") {
		t.Errorf("a guest's control character is printed: %q", out)
	}

	follower := exec.CommandContext(t.Context(), testkit.Binary(t), "--dir", n.Dir, "vm", "logs", "web", "--follow")
	followed, err := follower.StdoutPipe()
	n.Must(errors.Join(err, follower.Start()))
	_, err = followed.Read(make([]byte, 1))
	n.Must(err)
	ended := make(chan error, 1)
	go func() { ended <- follower.Wait() }()
	vm := get()
	vm.Needs.Tenant = "globex"
	_, err = meta.Do(t.Context(), &pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: vm, Revision: vm.Revision}}})
	n.Must(err)
	testkit.Until(t, "the reader of the earlier tenant's log is disconnected", func() bool { return len(ended) > 0 })
	if says() {
		t.Error("a running VM takes its log to another tenant")
	}
	n.OK("vm", "stop", "web", "--force")
	boot()
	n.OK("vm", "stop", "web", "--force")

	_, err = meta.Do(t.Context(), &pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "web", Revision: get().Revision, Desired: "stopped", Queue: &pb.VMQueue{CrashedOn: "host-1"}}}})
	n.Must(err)
	for role, sees := range map[string]bool{"operator": true, "viewer": false} {
		home := t.TempDir()
		as := func(args ...string) testkit.Result {
			return testkit.Run(t, "env", append([]string{"HOME=" + home, "XDG_CONFIG_HOME=", testkit.Binary(t)}, args...)...)
		}
		as("login", n.OK("user", "add", role, "--role", role))
		testkit.Until(t, "the host knows the "+role, func() bool {
			r := as("vm", "logs", "web")
			return sees && r.Status == 0 || !sees && strings.Contains(r.Err, "may not do this")
		})
		if shown := testkit.Decode[vmops.VM](t, as("vm", "show", "web", "-o", "json").Out); shown.State != "crashed" || strings.Contains(fmt.Sprint(shown), "secret") != sees {
			t.Errorf("the %s sees %+v", role, shown)
		}
	}

	checkLogsOfRemovedVMs(n, says)
}

// checkLogsOfRemovedVMs needs the stopped VM web. says reports whether its log has the guest's line.
func checkLogsOfRemovedVMs(n *testkit.Cluster, says func() bool) {
	t := n.T
	n.OK("vm", "rm", "web")
	if n.OK("vm", "undelete", "web"); !says() {
		t.Error("an undeleted VM has lost its log")
	}
	n.OK("vm", "rm", "web")
	if n.OK("vm", "create", "web", "--volume", "a", "--memory", "32M"); says() {
		t.Error("a new VM has the log of the removed one")
	}

	n.OK("volume", "create", "b", "--size", "4M", "--replicas", "1")
	n.OK("vm", "create", "short", "--volume", "b", "--memory", "32M")
	n.OK("vm", "start", "short")
	folder := filepath.Dir(n.AwaitVM("short", func(vm vmops.VM) bool { return vm.Log != "" }).Log)
	n.OK("vm", "stop", "short", "--force")
	n.OK("vm", "rm", "short", "--now")
	testkit.Until(t, "the directory of a removed VM is gone", func() bool {
		_, err := os.Stat(folder)
		return errors.Is(err, os.ErrNotExist)
	})
}
