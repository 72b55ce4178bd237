package vm_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	metaclient "github.com/cairnstore/cairn/meta/client"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// linkProgram installs a program of this machine in a directory.
func linkProgram(t *testing.T, name, dir string) {
	t.Helper()
	path, err := exec.LookPath(name)
	if err == nil {
		err = errors.Join(os.MkdirAll(dir, 0o755), os.Symlink(path, filepath.Join(dir, name)))
	}
	if err != nil {
		t.Fatal(err)
	}
}

func platformOf(m *testkit.Cluster, host string) clusterops.HostPlatform {
	return testkit.Decode[clusterops.HostDetail](m.T, m.OK("host", "show", host, "-o", "json")).Platform
}

// The VM of a lost host runs again on the host that has swtpm, although the other one is emptier.
func TestVMFailsOverToAHostThatCanRunIt(t *testing.T) {
	t.Parallel()
	testenv.Programs(t, "swtpm")
	m := threeVMHosts(t)
	programs := filepath.Join(m.Dir, "bin")
	linkProgram(t, "qemu-system-x86_64", programs)
	m.Stop("host-2", syscall.SIGTERM)
	m.Start("host-2", "PATH="+programs)
	testkit.Until(t, "host-2 reports that it lacks swtpm", func() bool { return strings.Contains(m.OK("host", "show", "host-2"), "lacks swtpm") })

	m.OK("place", "policy", "--restart-after", "5s")
	for _, name := range []string{"m", "other"} {
		m.OK("volume", "create", name, "--size", "64M")
		defer m.Cairn("vm", "stop", name, "--force")
	}
	m.OK("vm", "create", "other", "--volume", "other", "--memory", "256M", "--cpus", "2")
	m.OK("vm", "start", "other", "--host", "host-3")
	m.OK("vm", "pause", "other")
	m.OK("vm", "create", "m", "--volume", "m", "--memory", "64M", "--tpm")
	m.Fails("swtpm", "vm", "start", "m", "--host", "host-2")
	m.OK("vm", "start", "m", "--host", "host-1")
	if out := m.OK("place", "explain", "m"); !strings.Contains(out, "has no TPM for VMs") {
		t.Errorf("the explanation does not say what host-2 lacks:\n%s", out)
	}

	first := m.VMOn("m")
	m.Stop("host-1", syscall.SIGKILL)
	if err := syscall.Kill(int(first.Pid), syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	if now := m.VMOn("m", "host-1"); now.Host != "host-3" || strings.Contains(m.OK("events"), "starting on host host-2") {
		t.Errorf("the VM runs on %s:\n%s", now.Host, m.OK("events"))
	}
	m.Start("host-1") // it removes what the VM has left

	linkProgram(t, "swtpm", programs)
	testkit.Until(t, "host-2 reports swtpm without a restart", func() bool { return platformOf(m, "host-2").TPM })
}

// The scheduler places a VM with its data, so its reads are local. On a host without a replica none are.
func TestPlacementMakesReadsLocal(t *testing.T) {
	t.Parallel()
	m := threeVMHosts(t)
	m.OK("volume", "create", "v", "--size", "64M", "--replicas", "2")
	m.WriteTo("v", 1)
	m.OK("volume", "detach", "v")
	m.OK("vm", "create", "m", "--volume", "v", "--memory", "64M")
	m.OK("vm", "start", "m")
	defer m.Cairn("vm", "stop", "m", "--force")
	chosen := m.VMOn("m").Host
	if share := localShareOfReads(m, "v", chosen); share < 0.95 {
		t.Errorf("%.3f of the reads are local on %s, where the VM was placed", share, chosen)
	}

	m.OK("vm", "stop", "m", "--force")
	without := []string{"host-1", "host-2", "host-3"}
	for _, replica := range testkit.Decode[health.Volume](t, m.OK("volume", "show", "v", "-o", "json")).Members {
		without = slices.DeleteFunc(without, func(host string) bool { return host == replica.Host })
	}
	if share := localShareOfReads(m, "v", without[0]); share > 0 {
		t.Errorf("%.3f of the reads are local on %s, which has no replica", share, without[0])
	}
}

// localShareOfReads reads a volume on a host, and returns the share of the blocks that came from that host's replica.
func localShareOfReads(m *testkit.Cluster, volume, host string) float64 {
	ctx := m.T.Context()
	dev, err := nbdclient.Dial(ctx, m.OK("volume", "attach", volume, "--host", host), nil)
	m.Must(err)
	const reads = 500
	for range reads {
		_, err := dev.ReadAt(make([]byte, ids.BlockSize), 0)
		m.Must(err)
	}
	m.Must(dev.Close())
	meta := metaclient.New(metaclient.Config{Addrs: strings.Split(m.MetaAddrs(), ","), Who: "test"})
	rep, err := metaclient.OnHost(ctx, meta, host, pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
	m.Must(errors.Join(err, meta.Close()))
	if len(rep.Attachments) != 1 || rep.Attachments[0].ReadBlocks < reads {
		m.T.Fatalf("%s has not counted %d reads: %v", host, reads, rep.Attachments)
	}
	return float64(rep.Attachments[0].LocalBlocks) / float64(rep.Attachments[0].ReadBlocks)
}

// Only one host has a VM's kernel, which the scheduler cannot know.
func TestFailedStartTriesTheNextHost(t *testing.T) {
	t.Parallel()
	testkit.NeedQEMU(t)
	m := testkit.NewMachines(t)
	kernel := filepath.Join(m.Dir, "boot", "kernel")
	// The smallest kernel that QEMU accepts: a Multiboot header, and an instruction that halts.
	image := "\x02\xb0\xad\x1b\x00\x00\x01\x00\xfe\x4f\x51\xe4" + "\x00\x00\x10\x00\x00\x00\x10\x00\x00\x00\x00\x00\x00\x00\x00\x00\x20\x00\x10\x00" + "\xfa\xf4"
	if err := errors.Join(os.MkdirAll(filepath.Dir(kernel), 0o755), os.WriteFile(kernel, []byte(image+strings.Repeat("\x00", 8192)), 0o644)); err != nil {
		t.Fatal(err)
	}
	m.StartAll("meta", 3)
	host := func(n int, bootDir string) {
		name := fmt.Sprintf("host-%d", n)
		m.Stop(name, syscall.SIGTERM)
		file := m.Configure("host.toml", n, "cpus = 4", `memory = "1G"`)
		text, err := os.ReadFile(file)
		if err := errors.Join(err, os.WriteFile(file, []byte(strings.Replace(string(text), "/var/lib/cairn/boot", bootDir, 1)), 0o600)); err != nil {
			t.Fatal(err)
		}
		m.Start(name)
	}
	host(1, "/nowhere")
	host(2, "/nowhere")
	host(3, filepath.Dir(kernel))
	m.OK("volume", "create", "v", "--size", "64M")
	m.OK("vm", "create", "m", "--volume", "v", "--memory", "64M", "--kernel", kernel)
	defer m.Cairn("vm", "stop", "m", "--force")
	if r := m.Cairn("vm", "start", "m"); r.Status != 0 || strings.Count(r.Err, "could not start it") != 2 || m.VMOn("m").Host != "host-3" {
		t.Fatalf("the start by a user: %+v", r)
	}

	// After QEMU is killed, the restart fails on every host.
	if err := errors.Join(os.Rename(kernel, kernel+".away"), syscall.Kill(int(m.VMOn("m").Pid), syscall.SIGKILL)); err != nil {
		t.Fatal(err)
	}
	var vm vmops.VM
	testkit.Until(t, "the VM is given up", func() bool {
		vm = testkit.Decode[vmops.VM](t, m.OK("vm", "show", "m", "-o", "json"))
		return vm.Desired == "stopped"
	})
	r := m.Cairn("vm", "start", "m")
	for n := 1; n <= 3; n++ {
		if says := fmt.Sprintf("host host-%d could not start it", n); !strings.Contains(vm.Reason, says) || !strings.Contains(r.Err, says) || r.Status == 0 {
			t.Errorf("the reason %q or the error %+v does not say %q", vm.Reason, r, says)
		}
	}

	// A kernel that QEMU refuses would fail everywhere.
	host(1, filepath.Dir(kernel))
	if err := os.WriteFile(kernel, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	if r := m.Cairn("vm", "start", "m"); r.Status == 0 || strings.Contains(r.Err, "host-2") {
		t.Errorf("the VM's own failure was tried on another host: %+v", r)
	}
}
