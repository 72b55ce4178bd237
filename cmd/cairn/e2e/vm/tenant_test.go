package vm_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A tenant's VM starts on the next host if the first fails. Only an operator can cancel its migration,
// and not under another name.
func TestTenantVMBetweenHosts(t *testing.T) {
	t.Parallel()
	testkit.NeedQEMU(t)
	const name = "acme.a"
	c := testkit.Up(t, testkit.Dir(t), "--hosts", "2", "--meta-nodes", "1")
	c.OK("tenant", "set", "acme", "--memory", "1G")
	bob, ann := c.LoggedIn("bob", "--tenant", "acme"), c.LoggedIn("ann", "--role", "operator")
	c.OK("volume", "create", "given", "--size", "4M", "--replicas", "1", "--tenant", "acme")
	c.OK("vm", "create", "given", "--volume", "given", "--memory", "64M", "--tenant", "acme")
	bob.Want("", "vm", "set", "given", "--user-data", "") // its new seed gets a name that bob may create
	c.OK("volume", "show", "acme.given-seed")
	image := filepath.Join(t.TempDir(), "busy.raw")
	c.Must(guest.Busy.WriteImage(image))
	bob.Want("", "volume", "import", name, image, "--format", "raw", "--replicas", "2")
	bob.Want("", "vm", "create", name, "--volume", name, "--memory", "128M")
	t.Cleanup(func() { c.Cairn("vm", "stop", name, "--force") })

	rep, err := ann.Meta.Query(t.Context(), &pb.QueryRequest{Q: &pb.QueryRequest_PlaceVm{PlaceVm: &pb.PlaceVM{Vm: name}}})
	c.Must(err)
	vmDir := func(host string) string { return filepath.Join(c.Dir, host, "vm", name) }
	for _, host := range []string{"host-1", "host-2"} { // a file in its place fails the start
		c.Must(errors.Join(os.MkdirAll(filepath.Dir(vmDir(host)), 0o755), os.WriteFile(vmDir(host), nil, 0o600)))
	}
	r := bob.As("vm", "start", name)
	_, final, _ := strings.Cut(r.Err, "was not started")
	for _, text := range []string{final, bob.As("vm", "show", name).Out} {
		if strings.Count(text, "could not start it") != 2 {
			t.Errorf("the tenant is not told both hosts' errors: %s\n%+v", text, r)
		}
	}
	c.Must(os.Remove(vmDir(map[string]string{"host-1": "host-2", "host-2": "host-1"}[rep.PlaceHost])))
	if r := bob.As("vm", "start", name); r.Status != 0 || !strings.Contains(r.Err, "could not start it") {
		t.Fatalf("the tenant's start: %+v", r)
	}
	host := c.AwaitVM(name, func(vm vmops.VM) bool { return vm.Pid > 0 && vm.Step == "" }).Host
	c.Must(os.Remove(vmDir(rep.PlaceHost)))

	testkit.Until(t, "the guest is busy", func() bool { return strings.Contains(c.OK("vm", "logs", name), guest.BusyFilled) })
	slow := make(chan testkit.Result, 1)
	go func() { slow <- c.Cairn("vm", "migrate", name, "--bandwidth", "1M") }()
	c.AwaitVM(name, func(vm vmops.VM) bool { return vm.Migration != nil })
	cancel := &pb.CancelMigrationRequest{Vm: name, Who: "somebody else"}
	if r := bob.As("vm", "migrate", name, "--cancel"); r.Status == 0 || !strings.Contains(r.Err, "may not do this") {
		t.Errorf("the tenant cancels: %+v", r)
	}
	testkit.Until(t, "the host knows the operator", func() bool {
		err = metaclient.TellHost(t.Context(), ann.Meta, host, pb.HostControlClient.CancelMigration, cancel)
		return !errors.Is(err, status.Unavailable)
	})
	c.Must(err)
	if r := <-slow; !strings.Contains(r.Err, state.CancelledBy+"ann") {
		t.Errorf("the cancelled command: %+v", r)
	}
}
