package cli

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// importTalker creates a volume whose boot sector writes a line to the serial port.
func (n *localCluster) importTalker(volume, line string) {
	code := []byte{0xba, 0xf8, 0x03} // mov dx, 0x3f8
	for _, b := range []byte(line + "\n") {
		code = append(code, 0xb0, b, 0xee) // mov al, b; out dx, al
	}
	disk, file := make([]byte, 1<<20), filepath.Join(n.t.TempDir(), "boot.raw")
	copy(disk, append(code, 0xf4, 0xeb, 0xfd)) // hlt, forever
	copy(disk[510:], "\x55\xaa")
	n.must(os.WriteFile(file, disk, 0o600))
	n.ok("volume", "import", volume, file, "--format", "raw", "--replicas", "1")
}

func TestConsoleOutputReachesOnlyItsOwner(t *testing.T) {
	t.Parallel()
	needQEMU(t)
	n := startUp(t, dir(t), "--hosts", "1", "--meta-nodes", "1")
	t.Cleanup(func() { n.cairn("vm", "stop", "web", "--force") })
	layout, err := local.Open(n.dir)
	n.must(err)
	meta := metaclient.New(metaclient.Config{Addrs: layout.MetaAddrs()})
	defer meta.Close()
	get := func() *pb.VM {
		rep, err := meta.Query(t.Context(), &pb.QueryRequest{Q: &pb.QueryRequest_Vm{Vm: "web"}})
		n.must(err)
		return rep.Vms[0]
	}
	says := func() bool { return strings.Contains(n.cairn("vm", "logs", "web").out, "secret") }
	boot := func() {
		n.ok("vm", "start", "web")
		until(t, "the guest has written its line", says)
	}
	n.importTalker("a", "secret\u009b2J")
	n.ok("vm", "create", "web", "--volume", "a", "--memory", "32M")
	boot()
	if out := n.ok("vm", "logs", "web"); strings.Contains(out, "\u009b") {
		t.Errorf("a guest's control character is printed: %q", out)
	}

	follower := exec.CommandContext(t.Context(), bin(t), "--dir", n.dir, "vm", "logs", "web", "--follow")
	followed, err := follower.StdoutPipe()
	n.must(errors.Join(err, follower.Start()))
	_, err = followed.Read(make([]byte, 1))
	n.must(err)
	ended := make(chan error, 1)
	go func() { ended <- follower.Wait() }()
	vm := get()
	vm.Needs.Tenant = "globex"
	_, err = meta.Do(t.Context(), &pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: vm, Revision: vm.Revision}}})
	n.must(err)
	until(t, "the reader of the earlier tenant's log is disconnected", func() bool { return len(ended) > 0 })
	if says() {
		t.Error("a running VM takes its log to another tenant")
	}
	n.ok("vm", "stop", "web", "--force")
	boot()
	n.ok("vm", "stop", "web", "--force")

	_, err = meta.Do(t.Context(), &pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "web", Revision: get().Revision, Desired: "stopped", Queue: &pb.VMQueue{CrashedOn: "host-1"}}}})
	n.must(err)
	for role, sees := range map[string]bool{"operator": true, "viewer": false} {
		home := t.TempDir()
		as := func(args ...string) result {
			return run(t, "env", append([]string{"HOME=" + home, "XDG_CONFIG_HOME=", bin(t)}, args...)...)
		}
		as("login", n.ok("user", "add", role, "--role", role))
		until(t, "the host knows the "+role, func() bool {
			r := as("vm", "logs", "web")
			return sees && r.status == 0 || !sees && strings.Contains(r.err, "may not do this")
		})
		if shown := decodeJSON[admin.VM](t, as("vm", "show", "web", "-o", "json").out); shown.State != "crashed" || strings.Contains(fmt.Sprint(shown), "secret") != sees {
			t.Errorf("the %s sees %+v", role, shown)
		}
	}

	n.checkLogsOfRemovedVMs(says)
}

// checkLogsOfRemovedVMs needs the stopped VM web. says reports whether its log has the guest's line.
func (n *localCluster) checkLogsOfRemovedVMs(says func() bool) {
	t := n.t
	n.ok("vm", "rm", "web")
	if n.ok("vm", "undelete", "web"); !says() {
		t.Error("an undeleted VM has lost its log")
	}
	n.ok("vm", "rm", "web")
	if n.ok("vm", "create", "web", "--volume", "a", "--memory", "32M"); says() {
		t.Error("a new VM has the log of the removed one")
	}

	n.ok("volume", "create", "b", "--size", "4M", "--replicas", "1")
	n.ok("vm", "create", "short", "--volume", "b", "--memory", "32M")
	n.ok("vm", "start", "short")
	folder := filepath.Dir(n.awaitVM("short", func(vm admin.VM) bool { return vm.Log != "" }).Log)
	n.ok("vm", "stop", "short", "--force")
	n.ok("vm", "rm", "short", "--now")
	until(t, "the directory of a removed VM is gone", func() bool {
		_, err := os.Stat(folder)
		return errors.Is(err, os.ErrNotExist)
	})
}
