package vm_test

import (
	"errors"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// startTenantVM starts acme.a, and returns a function that reports whether that process has ended.
func startTenantVM(u testkit.User) (ended func() bool) {
	u.T.Helper()
	u.Want("", "vm", "start", "acme.a")
	pid := int(u.AwaitVM("acme.a", func(vm vmops.VM) bool { return vm.Pid > 0 }).Pid)
	return func() bool { return errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) }
}

// bindTenantVM changes the desired state of acme.a in the metadata alone.
func bindTenantVM(u testkit.User, desired string) (host string) {
	u.T.Helper()
	vm, err := u.Meta.Query(u.T.Context(), &pb.QueryRequest{Q: &pb.QueryRequest_Vm{Vm: "acme.a"}})
	u.Must(err)
	place, err := u.Meta.Query(u.T.Context(), &pb.QueryRequest{Q: &pb.QueryRequest_PlaceVm{PlaceVm: &pb.PlaceVM{Vm: "acme.a"}}})
	u.Must(err)
	_, err = u.Meta.Do(u.T.Context(), &pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "acme.a", Revision: vm.Vms[0].Revision, Host: place.PlaceHost, Desired: desired}}})
	u.Must(err)
	return place.PlaceHost
}

// The tenant has two VMs of 48 MiB and a quota of 64 MiB. The disks are empty, so nothing boots.
func TestTenantRunsNoMachineThatIsNotCounted(t *testing.T) {
	t.Parallel()
	testkit.NeedQEMU(t)
	c := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	c.OK("tenant", "set", "acme", "--memory", "64M")
	u := c.LoggedIn("bob", "--tenant", "acme")
	for _, name := range []string{"acme.a", "acme.b"} {
		u.Want("", "volume", "create", name, "--size", "4M", "--replicas", "1")
		u.Want("", "vm", "create", name, "--volume", name, "--memory", "48M")
		t.Cleanup(func() { u.Cairn("vm", "stop", name, "--force") })
	}
	var err error
	host := bindTenantVM(u, "stopped")
	testkit.Until(t, "the host knows the new user", func() bool {
		err = metaclient.TellHost(t.Context(), u.Meta, host, pb.HostControlClient.StartVM, &pb.VMRef{Vm: "acme.a"})
		return !errors.Is(err, status.Unavailable)
	})
	if !errors.Is(err, status.NotFound) || !strings.Contains(err.Error(), "is stopped") {
		t.Fatalf("a host is asked to start a stopped VM: %v", err)
	}

	ended := startTenantVM(u)
	u.Want("", "vm", "set", "acme.a", "--memory", "16M")
	u.Want("96 MiB of memory, over its quota of 64 MiB", "vm", "start", "acme.b")
	u.Want("", "vm", "pause", "acme.a")
	u.Want("stop it first", "vm", "rm", "acme.a")
	u.Want("", "vm", "resume", "acme.a")

	bindTenantVM(u, "stopped")
	bindTenantVM(u, "running") // now 16 MiB are counted
	testkit.Until(t, "the host ends the machine of 48 MiB", ended)
	u.Want("", "vm", "stop", "acme.a", "--force")

	ended = startTenantVM(u)
	bindTenantVM(u, "stopped")
	u.Want("", "vm", "rm", "acme.a")
	testkit.Until(t, "the host ends the machine of the removed VM", ended)
}
