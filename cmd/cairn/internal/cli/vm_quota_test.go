package cli

import (
	"errors"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// quotaTenant is a user who has logged in to a cluster, normally one of a tenant with quotas.
type quotaTenant struct {
	*localCluster
	home string
	meta *metaclient.Client // with the user's credential
}

func (c *localCluster) loggedIn(name string, flags ...string) quotaTenant {
	c.t.Helper()
	u := quotaTenant{localCluster: c, home: c.t.TempDir()}
	u.want("", "login", c.ok(append([]string{"user", "add", name}, flags...)...))
	layout, err := local.Open(c.dir)
	c.must(err)
	logins, err := filepath.Glob(filepath.Join(u.home, ".config", "cairn", "logins", "*", "login.json"))
	if err != nil || len(logins) != 1 {
		c.t.Fatal(logins, err)
	}
	keys, err := keyring.Open(filepath.Dir(logins[0]))
	c.must(err)
	u.meta = metaclient.New(metaclient.Config{Addrs: layout.MetaAddrs(), Keys: keys})
	c.t.Cleanup(func() { _ = u.meta.Close() })
	return u
}

func (u quotaTenant) as(args ...string) result {
	return run(u.t, "env", append([]string{"HOME=" + u.home, "XDG_CONFIG_HOME=", bin(u.t)}, args...)...)
}

// want requires a command of the user to succeed or, if says is not empty, to fail with just that message.
func (u quotaTenant) want(says string, args ...string) {
	u.t.Helper()
	if r := u.as(args...); (r.status == 0) != (says == "") || !strings.Contains(r.err, says) || says != "" && strings.Contains(strings.TrimSpace(r.err), "\n") {
		u.t.Fatalf("%v: status %d: %s", args, r.status, r.err)
	}
}

// start starts acme.a, and returns a function that reports whether that process has ended.
func (u quotaTenant) start() (ended func() bool) {
	u.t.Helper()
	u.want("", "vm", "start", "acme.a")
	pid := int(u.awaitVM("acme.a", func(vm admin.VM) bool { return vm.Pid > 0 }).Pid)
	return func() bool { return errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) }
}

// bind changes the desired state of acme.a in the metadata alone.
func (u quotaTenant) bind(desired string) (host string) {
	u.t.Helper()
	vm, err := u.meta.Query(u.t.Context(), &pb.QueryRequest{Q: &pb.QueryRequest_Vm{Vm: "acme.a"}})
	u.must(err)
	place, err := u.meta.Query(u.t.Context(), &pb.QueryRequest{Q: &pb.QueryRequest_PlaceVm{PlaceVm: &pb.PlaceVM{Vm: "acme.a"}}})
	u.must(err)
	_, err = u.meta.Do(u.t.Context(), &pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "acme.a", Revision: vm.Vms[0].Revision, Host: place.PlaceHost, Desired: desired}}})
	u.must(err)
	return place.PlaceHost
}

// The tenant has two VMs of 48 MiB and a quota of 64 MiB. The disks are empty, so nothing boots.
func TestTenantRunsNoMachineThatIsNotCounted(t *testing.T) {
	t.Parallel()
	needQEMU(t)
	c := startUp(t, dir(t), "--hosts", "1", "--meta-nodes", "1")
	c.ok("tenant", "set", "acme", "--memory", "64M")
	u := c.loggedIn("bob", "--tenant", "acme")
	for _, name := range []string{"acme.a", "acme.b"} {
		u.want("", "volume", "create", name, "--size", "4M", "--replicas", "1")
		u.want("", "vm", "create", name, "--volume", name, "--memory", "48M")
		t.Cleanup(func() { u.cairn("vm", "stop", name, "--force") })
	}
	var err error
	host := u.bind("stopped")
	until(t, "the host knows the new user", func() bool {
		err = metaclient.TellHost(t.Context(), u.meta, host, pb.HostControlClient.StartVM, &pb.VMRef{Vm: "acme.a"})
		return !errors.Is(err, status.Unavailable)
	})
	if !errors.Is(err, status.NotFound) || !strings.Contains(err.Error(), "is stopped") {
		t.Fatalf("a host is asked to start a stopped VM: %v", err)
	}

	ended := u.start()
	u.want("", "vm", "set", "acme.a", "--memory", "16M")
	u.want("96 MiB of memory, over its quota of 64 MiB", "vm", "start", "acme.b")
	u.want("", "vm", "pause", "acme.a")
	u.want("stop it first", "vm", "rm", "acme.a")
	u.want("", "vm", "resume", "acme.a")

	u.bind("stopped")
	u.bind("running") // now 16 MiB are counted
	until(t, "the host ends the machine of 48 MiB", ended)
	u.want("", "vm", "stop", "acme.a", "--force")

	ended = u.start()
	u.bind("stopped")
	u.want("", "vm", "rm", "acme.a")
	until(t, "the host ends the machine of the removed VM", ended)
}
