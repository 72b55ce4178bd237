package cli

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/guest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A tenant's VM starts on the next host if the first fails. Only an operator can cancel its migration,
// and not under another name.
func TestTenantVMBetweenHosts(t *testing.T) {
	t.Parallel()
	needQEMU(t)
	const name = "acme.a"
	c := startUp(t, dir(t), "--hosts", "2", "--meta-nodes", "1")
	c.ok("tenant", "set", "acme", "--memory", "1G")
	bob, ann := c.loggedIn("bob", "--tenant", "acme"), c.loggedIn("ann", "--role", "operator")
	image := filepath.Join(t.TempDir(), "busy.raw")
	c.must(guest.Busy.WriteImage(image))
	bob.want("", "volume", "import", name, image, "--format", "raw", "--replicas", "2")
	bob.want("", "vm", "create", name, "--volume", name, "--memory", "128M")
	t.Cleanup(func() { c.cairn("vm", "stop", name, "--force") })

	rep, err := ann.meta.Query(t.Context(), &pb.QueryRequest{Q: &pb.QueryRequest_PlaceVm{PlaceVm: &pb.PlaceVM{Vm: name}}})
	c.must(err)
	vmDir := func(host string) string { return filepath.Join(c.dir, host, "vm", name) }
	for _, host := range []string{"host-1", "host-2"} { // a file in its place fails the start
		c.must(errors.Join(os.MkdirAll(filepath.Dir(vmDir(host)), 0o755), os.WriteFile(vmDir(host), nil, 0o600)))
	}
	r := bob.as("vm", "start", name)
	_, final, _ := strings.Cut(r.err, "was not started")
	for _, text := range []string{final, bob.as("vm", "show", name).out} {
		if strings.Count(text, "could not start it") != 2 {
			t.Errorf("the tenant is not told both hosts' errors: %s\n%+v", text, r)
		}
	}
	c.must(os.Remove(vmDir(map[string]string{"host-1": "host-2", "host-2": "host-1"}[rep.PlaceHost])))
	if r := bob.as("vm", "start", name); r.status != 0 || !strings.Contains(r.err, "could not start it") {
		t.Fatalf("the tenant's start: %+v", r)
	}
	host := c.awaitVM(name, func(vm admin.VM) bool { return vm.Pid > 0 && vm.Step == "" }).Host
	c.must(os.Remove(vmDir(rep.PlaceHost)))

	until(t, "the guest is busy", func() bool { return c.ok("vm", "logs", name) != "" })
	slow := make(chan result, 1)
	go func() { slow <- c.cairn("vm", "migrate", name, "--bandwidth", "1M") }()
	c.awaitVM(name, func(vm admin.VM) bool { return vm.Migration != nil })
	cancel := &pb.CancelMigrationRequest{Vm: name, Who: "somebody else"}
	if r := bob.as("vm", "migrate", name, "--cancel"); r.status == 0 || !strings.Contains(r.err, "may not do this") {
		t.Errorf("the tenant cancels: %+v", r)
	}
	until(t, "the host knows the operator", func() bool {
		err = metaclient.TellHost(t.Context(), ann.meta, host, pb.HostControlClient.CancelMigration, cancel)
		return !errors.Is(err, status.Unavailable)
	})
	c.must(err)
	if r := <-slow; !strings.Contains(r.err, state.CancelledBy+"ann") {
		t.Errorf("the cancelled command: %+v", r)
	}
}
