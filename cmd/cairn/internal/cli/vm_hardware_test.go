package cli

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/meta/state"
)

// firmwareVM is the VM m, whose guest is only its firmware.
type firmwareVM struct {
	t  *testing.T
	ok func(args ...string) string
}

func (v firmwareVM) show(name string) admin.VM {
	v.t.Helper()
	return decodeJSON[admin.VM](v.t, v.ok("vm", "show", name, "-o", "json"))
}

// start returns when the firmware has numbered the PCI buses.
func (v firmwareVM) start(host string) {
	v.t.Helper()
	v.ok("vm", "start", "m", "--host", host)
	log := v.show("m").Log
	until(v.t, "the firmware finishes", func() bool {
		text, err := os.ReadFile(log)
		return err == nil && strings.Contains(string(text), "No bootable device")
	})
}

func (v firmwareVM) addDisks(names ...string) {
	v.t.Helper()
	for _, name := range names {
		v.ok("volume", "create", name, "--size", "1M", "--replicas", "1")
		v.ok("vm", "disk", "add", "m", name)
	}
}

// buses returns the PCI bus of each disk and NIC, after which a guest names it, and QEMU's options.
func (v firmwareVM) buses() (map[string]int, string) {
	v.t.Helper()
	w := decodeJSON[admin.VM](v.t, v.ok("vm", "show", "m", "--qemu", "-o", "json"))
	type device struct {
		ID     string `json:"qdev_id"`
		Bus    int
		Bridge struct{ Devices []json.RawMessage } `json:"pci_bridge"`
	}
	found := map[string]int{}
	for _, port := range decodeJSON[[]struct{ Devices []device }](v.t, string(w.QEMU.Says["query-pci"]))[0].Devices {
		for _, text := range port.Bridge.Devices {
			d := decodeJSON[device](v.t, string(text))
			found[d.ID] = d.Bus
		}
	}
	return found, strings.Join(w.QEMU.Command, " ")
}

func TestVMKeepsItsHardware(t *testing.T) {
	needQEMU(t)
	t.Parallel()
	if !inOwnNetwork(t) {
		return
	}
	n := startUp(t, dir(t), "--processes", "--hosts", "2", "--meta-nodes", "1", "--store-size", "1G", "--bridge", "br0")
	v := firmwareVM{t, n.ok}
	n.ok("volume", "create", "v", "--size", "1M", "--replicas", "1")
	n.refuses("use --cpus 4", "vm", "create", "m", "--volume", "v", "--cpu", "4")
	n.ok("vm", "create", "m", "--volume", "v", "--memory", "64M", "--nic", "bridge=br0")
	t.Cleanup(func() { n.cairn("vm", "stop", "m", "--force") })
	until(t, "the hosts report their CPU models", func() bool {
		return strings.Contains(n.cairn("vm", "set", "m", "--cpu", "Z80").err, "no host supports")
	})
	n.ok("vm", "set", "m", "--cpu", "default")
	v.start("host-1")
	first := *v.show("m").Hardware
	if _, options := v.buses(); !strings.HasPrefix(first.MachineType, "pc-q35-") || first.CPUModel == "" || first.Queues != 1 ||
		!strings.Contains(options, "-machine "+first.MachineType) || !strings.Contains(options, "-cpu "+first.CPUModel) || !strings.Contains(options, "-uuid "+first.UUID) {
		t.Errorf("it has %+v and runs as %s", first, options)
	}

	v.addDisks("a", "b", "c", "d")
	n.ok("vm", "nic", "add", "m", "bridge=br0")
	n.ok("vm", "set", "m", "--cpus", fmt.Sprint(min(2, runtime.NumCPU())))
	want, _ := v.buses()
	n.ok("vm", "migrate", "m", "--to", "host-2")
	if got, _ := v.buses(); !maps.Equal(got, want) || len(got) != 7 {
		t.Errorf("before a migration it had %v, and now %v", want, got)
	}
	n.ok("vm", "stop", "m", "--force")
	n.ok("vm", "disk", "rm", "m", "a")
	n.ok("vm", "nic", "rm", "m", "nic0")
	delete(want, "vd1")
	delete(want, "nic0-card")
	v.start("host-1")
	if got, _ := v.buses(); !maps.Equal(got, want) || *v.show("m").Hardware != first {
		t.Errorf("it had %v and %+v, and now %v and %+v", want, first, got, v.show("m").Hardware)
	}

	n.ok("vm", "snapshot", "create", "m@before")
	if r := n.cairn("vm", "set", "m", "--cpu", "host", "--queues", "2"); r.status != 0 || !strings.Contains(r.err, "started to get CPU model host, 2 queues") {
		t.Errorf("%+v", r)
	}
	n.ok("vm", "clone", "m", "copy")
	if got := *v.show("copy").Hardware; got.UUID == first.UUID || got.CPUModel != state.HostCPU || got.MachineType != first.MachineType {
		t.Errorf("a clone has %+v", got)
	}
	n.ok("vm", "stop", "m", "--force")
	n.ok("vm", "rollback", "m@before")
	n.ok("vm", "rm", "m")
	n.ok("vm", "undelete", "m")
	if got := *v.show("m").Hardware; got != first {
		t.Errorf("after a rollback and an undelete it has %+v", got)
	}
	repo := filepath.Join(t.TempDir(), "repo")
	n.ok("vm", "backup", "create", "m", repo)
	n.ok("vm", "restore", repo, "m", "twin")
	if got := *v.show("twin").Hardware; got.UUID == first.UUID || got.CPUModel != first.CPUModel {
		t.Errorf("restored next to its original it has %+v", got)
	}
}

// The release starts a guest and gives it a disk and a vCPU. Its definition then no longer tells its
// addresses, nor its number of queues.
func TestLongVMOfReleaseKeepsItsHardware(t *testing.T) {
	testenv.Long(t)
	needQEMU(t)
	u := newUpgrade(t, releasedProgram(t, secondRelease))
	u.size = 3
	u.configure(secondRelease)
	daemons := []string{"meta-1", "meta-2", "meta-3", "host-1", "host-2", "host-3"}
	for _, name := range daemons {
		if file := filepath.Join(u.dir, name+".toml"); strings.HasPrefix(name, "host") {
			if err := os.WriteFile(file, []byte("user_nics = true\n"+tool(t, "cat", file)+"\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			u.start("guard" + strings.TrimPrefix(name, "host"))
		}
		u.start(name)
	}
	v := firmwareVM{t, u.ok}
	u.ok("volume", "create", "v", "--size", "1M")
	u.ok("vm", "create", "m", "--volume", "v", "--memory", "64M", "--nic", "user")
	t.Cleanup(func() { u.cairn("vm", "stop", "m", "--force") })
	v.start("host-1")
	v.addDisks("a", "b", "c", "d")
	u.ok("vm", "set", "m", "--cpus", fmt.Sprint(min(2, runtime.NumCPU())))

	u.restart(u.current, daemons...)
	want, options := v.buses()
	if want["nic0-card"] != 13 || !strings.Contains(options, "-machine q35") {
		t.Fatalf("the release's machine has %v and runs as %s", want, options)
	}
	u.fails("cairn upgrade finish", "vm", "set", "m", "--cpu", "host")
	u.ok("vm", "migrate", "m", "--to", "host-2")
	u.ok("upgrade", "finish")
	until(t, "the state version rises", func() bool { return u.settle() == state.Format })
	u.ok("vm", "stop", "m", "--force")
	v.addDisks("e", "f", "g", "h", "i")
	v.start("host-3")
	got, options := v.buses()
	maps.DeleteFunc(got, func(id string, _ int) bool { return want[id] == 0 })
	if !maps.Equal(got, want) || !strings.Contains(options, "-machine pc-q35-") {
		t.Errorf("it had %v, and now has %v and runs as %s", want, got, options)
	}
}
