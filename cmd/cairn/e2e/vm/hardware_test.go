package vm_test

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/meta/state"
)

func TestVMKeepsItsHardware(t *testing.T) {
	testkit.NeedQEMU(t)
	t.Parallel()
	if !inOwnNetwork(t) {
		return
	}
	n := testkit.Up(t, testkit.Dir(t), "--processes", "--hosts", "2", "--meta-nodes", "1", "--store-size", "1G", "--bridge", "br0")
	v := testkit.FirmwareVM{Cluster: n}
	n.OK("volume", "create", "v", "--size", "1M", "--replicas", "1")
	n.Refuses("use --cpus 4", "vm", "create", "m", "--volume", "v", "--cpu", "4")
	n.OK("vm", "create", "m", "--volume", "v", "--memory", "64M", "--nic", "bridge=br0")
	t.Cleanup(func() { n.Cairn("vm", "stop", "m", "--force") })
	n.Refuses("no host supports", "vm", "set", "m", "--cpu", "Z80")
	n.OK("vm", "set", "m", "--cpu", "default")
	v.Start("host-1")
	first := *v.Show("m").Hardware
	if _, options := v.Buses(); !strings.HasPrefix(first.MachineType, "pc-q35-") || first.CPUModel == "" || first.Queues != 1 ||
		!strings.Contains(options, "-machine "+first.MachineType) || !strings.Contains(options, "-cpu "+first.CPUModel) || !strings.Contains(options, "-uuid "+first.UUID) {
		t.Errorf("it has %+v and runs as %s", first, options)
	}

	v.AddDisks("a", "b", "c", "d")
	n.OK("vm", "nic", "add", "m", "bridge=br0")
	n.OK("vm", "set", "m", "--cpus", fmt.Sprint(min(2, runtime.NumCPU())))
	want, _ := v.Buses()
	n.OK("vm", "migrate", "m", "--to", "host-2")
	if got, _ := v.Buses(); !maps.Equal(got, want) || len(got) != 7 {
		t.Errorf("before a migration it had %v, and now %v", want, got)
	}
	n.OK("vm", "stop", "m", "--force")
	n.OK("vm", "disk", "rm", "m", "a")
	n.OK("vm", "nic", "rm", "m", "nic0")
	delete(want, "vd1")
	delete(want, "nic0-card")
	v.Start("host-1")
	if got, _ := v.Buses(); !maps.Equal(got, want) || *v.Show("m").Hardware != first {
		t.Errorf("it had %v and %+v, and now %v and %+v", want, first, got, v.Show("m").Hardware)
	}

	n.OK("vm", "snapshot", "create", "m@before")
	if r := n.Cairn("vm", "set", "m", "--cpu", "host", "--queues", "2"); r.Status != 0 || !strings.Contains(r.Err, "started to get CPU model host, 2 queues") {
		t.Errorf("%+v", r)
	}
	n.OK("vm", "clone", "m", "copy")
	if got := *v.Show("copy").Hardware; got.UUID == first.UUID || got.CPUModel != state.HostCPU || got.MachineType != first.MachineType {
		t.Errorf("a clone has %+v", got)
	}
	n.OK("vm", "stop", "m", "--force")
	n.OK("vm", "rollback", "m@before")
	n.OK("vm", "rm", "m")
	n.OK("vm", "undelete", "m")
	if got := *v.Show("m").Hardware; got != first {
		t.Errorf("after a rollback and an undelete it has %+v", got)
	}
	repo := filepath.Join(t.TempDir(), "repo")
	n.OK("vm", "backup", "create", "m", repo)
	n.OK("vm", "restore", repo, "m", "twin")
	if got := *v.Show("twin").Hardware; got.UUID == first.UUID || got.CPUModel != first.CPUModel {
		t.Errorf("restored next to its original it has %+v", got)
	}
}

// Hardware is checked and chosen from what the hosts have reported, so a new host must not be ready
// before its report, even if its QEMU is slow.
func TestReadyHostHasReportedItsHardware(t *testing.T) {
	t.Parallel()
	testkit.NeedQEMU(t)
	qemu, err := exec.LookPath("qemu-system-x86_64")
	slow := filepath.Join(t.TempDir(), "qemu")
	if err := errors.Join(err, os.WriteFile(slow, fmt.Appendf(nil, "#!/bin/sh\nsleep 3\nexec %s \"$@\"\n", qemu), 0o755)); err != nil {
		t.Fatal(err)
	}
	c := testkit.NewMachines(t)
	c.StartAll("meta", 3)
	c.Must(machines.EditConfig(c.Configure("host.toml", 1), func(cfg machines.Config) {
		cfg["qemu"], cfg["require_vm_isolation"] = slow, false // a script cannot be isolated
	}))
	c.Start("host-1")
	c.OK("volume", "create", "v", "--size", "1M")
	if hw := vmJSON(c, "vm", "create", "m", "--volume", "v", "--cpu", "default", "--machine-type", "default").Hardware; hw.CPUModel == "" || hw.MachineType == "" {
		t.Errorf("the defaults were not resolved: %+v", hw)
	}
	c.Refuses("no host supports", "vm", "set", "m", "--cpu", "Z80")
}
