package machine

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// bench starts machines that run only their firmware. All their disks are one empty export.
type bench struct {
	t    *testing.T
	ctx  context.Context
	base Spec
}

func newBench(t *testing.T) *bench {
	b := &bench{t, testContext(t), bare(t, "m")}
	b.base.Paused = false
	return b
}

func (b *bench) must(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b *bench) disk(name string, slot int, kind Kind) Disk {
	return Disk{Name: name, URI: b.base.Disks[0].URI, Slot: slot, Kind: kind}
}

// nic returns a NIC that is connected to nothing.
func (b *bench) nic(card *pb.NIC) NIC {
	host, far, err := Socket()
	b.must(err)
	n := NIC{Card: card, Host: host, Second: far}
	b.t.Cleanup(func() { b.must(n.Close()) })
	return n
}

func natCard(n int) *pb.NIC {
	return &pb.NIC{Name: fmt.Sprint("nic", n), Bridge: state.UserMode, Mac: fmt.Sprintf("02:00:00:00:00:%02x", n)}
}

// spec returns a machine with a disk dN in each of the slots, and NICs with these numbers.
func (b *bench) spec(hw *pb.VMHardware, slots []int, nics ...int) Spec {
	s := b.base
	s.Layout, s.Disks = LayoutFor(hw), nil
	for _, slot := range slots {
		s.Disks = append(s.Disks, b.disk(fmt.Sprint("d", slot), slot, Plain))
	}
	for _, n := range nics {
		s.NICs = append(s.NICs, b.nic(natCard(n)))
	}
	return s
}

func (b *bench) start(s Spec) *Machine {
	b.t.Helper()
	s.Dir = filepath.Join(shortDir(b.t), "vm")
	m, err := Start(b.ctx, s)
	b.must(err)
	end(b.t, m)
	return m
}

// boot returns when the firmware has numbered the buses and found nothing to boot.
func (b *bench) boot(s Spec) *Machine {
	b.t.Helper()
	m := b.start(s)
	await(b.t, b.ctx, "the firmware finishes", func() bool {
		log, err := os.ReadFile(m.files.consoleLog)
		return err == nil && (strings.Contains(string(log), "No bootable") || strings.Contains(string(log), "BdsDxe"))
	})
	return m
}

type pciFunction struct {
	ID                  string `json:"qdev_id"`
	Bus, Slot, Function int
	Bridge              struct{ Devices []pciFunction } `json:"pci_bridge"`
}

// addresses returns the PCI address of each named device other than a port.
func (b *bench) addresses(m *Machine) map[string]string {
	var buses []struct{ Devices []pciFunction }
	b.must(m.do(b.ctx, "query-pci", nil, &buses))
	found := map[string]string{}
	for _, port := range buses[0].Devices {
		for _, d := range append(port.Bridge.Devices, port) {
			if d.ID != "" && !strings.HasPrefix(d.ID, "port") && !strings.HasPrefix(d.ID, "spare") {
				found[d.ID] = fmt.Sprintf("%02x:%02x.%d", d.Bus, d.Slot, d.Function)
			}
		}
	}
	return found
}

// keeps checks that a machine has the devices at the addresses in want.
func (b *bench) keeps(m *Machine, want map[string]string) {
	b.t.Helper()
	got := b.addresses(m)
	for id, address := range want {
		if got[id] != address {
			b.t.Errorf("%s is at %q instead of %s", id, got[id], address)
		}
	}
}

// migrate moves a guest to a target that is built as a host builds it, with the given QEMU.
func (b *bench) migrate(from *Machine, qemu string) *Machine {
	b.t.Helper()
	s := from.Spec()
	var err error
	s.Layout, err = from.Layout(b.ctx)
	b.must(err)
	s.Incoming, s.QEMU, s.NICs = true, qemu, nil
	for _, card := range from.Places() {
		s.NICs = append(s.NICs, b.nic(card))
	}
	to := b.start(s)
	socket, err := to.Receive(b.ctx)
	b.must(err)
	if err := errors.Join(from.Send(b.ctx, socket, 0), from.Finish(b.ctx), to.Land(b.ctx)); err != nil {
		b.t.Fatalf("%v; the target says: %s", err, lastLines(to.files.log, 5))
	}
	b.must(from.Stop(b.ctx, true))
	return to
}

var allSlots = []int{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15}

func TestAddressesDoNotDependOnOtherDevices(t *testing.T) {
	b, hw := newBench(t), &pb.VMHardware{Uuid: testUUID}
	m := b.boot(b.spec(hw, []int{0}, 2))
	b.must(errors.Join(m.Plug(b.ctx, b.disk("d15", 15, Plain)), m.PlugNIC(b.ctx, b.nic(natCard(7)))))
	if err := m.Plug(b.ctx, b.disk("other", 15, Plain)); !errors.Is(err, status.Unsupported) {
		t.Errorf("a second disk in one slot: %v", err)
	}
	want := map[string]string{"channels": "00:05.0", "screen": "00:0a.0", "nic2-card": "03:00.0", "nic7-card": "08:00.0", "vd0": "09:00.0", "vd15": "18:00.0"}
	b.keeps(m, want)
	full := b.spec(hw, allSlots, 0, 1, 2, 3, 4, 5, 6, 7)
	full.Disks[1].Kind = Seed
	b.keeps(b.boot(full), want)
}

// The first machine is the one that release 978e5665 starts.
func TestEarlierLayoutKeepsItsAddresses(t *testing.T) {
	b := newBench(t)
	old := b.boot(b.spec(nil, allSlots[:5], 0, 3))
	b.must(errors.Join(old.Plug(b.ctx, b.disk("d5", 0, Plain)), old.PlugNIC(b.ctx, b.nic(natCard(1)))))
	want := b.addresses(old)
	if delete(want, "screen"); want["nic0-card"] != "0e:00.0" || want["nic1-card"] != "01:00.0" || want["nic3-card"] != "0f:00.0" || want["vd5"] == "" {
		t.Fatalf("that release has other addresses than %v", want)
	}
	hw, err := old.Observe(b.ctx)
	b.must(err)
	if !strings.HasPrefix(hw.MachineType, "pc-q35-") || hw.DiskSlots["d5"] != 5 {
		t.Errorf("observed %v", hw)
	}
	hw.Uuid = testUUID
	m := b.boot(b.spec(hw, allSlots, 0, 1, 2, 3, 4, 5, 6, 7))
	b.keeps(m, want)
	got := b.addresses(m)
	if !slices.IsSortedFunc(allSlots, func(x, y int) int { return strings.Compare(got[qdevOf(x)], got[qdevOf(y)]) }) || len(got) != 2+len(allSlots)+state.NICPorts {
		t.Errorf("a guest would name its disks in another order: %v", got)
	}
}

func TestMigrateAfterHotplug(t *testing.T) { migrateAfterHotplug(t, "") }

func TestLongMigrateAfterHotplugToNewerQEMU(t *testing.T) {
	testenv.Long(t)
	migrateAfterHotplug(t, newerQEMU(t))
}

// newerQEMU returns the binary that `make test-long` unpacks.
func newerQEMU(t *testing.T) string {
	qemu := os.Getenv("CAIRN_QEMU_NEW")
	if qemu == "" {
		testenv.Missing(t, "a newer QEMU in CAIRN_QEMU_NEW")
	}
	return qemu
}

// migrateAfterHotplug moves guests twice, so that a target must describe itself too.
func migrateAfterHotplug(t *testing.T, qemu string) {
	cpus := min(2, runtime.NumCPU()) // a guest has no more slots for vCPUs than its host has CPUs
	if cpus == 1 {
		t.Log("this machine has one CPU, so no vCPU is added")
	}
	for name, hw := range map[string]*pb.VMHardware{"earlier layout": nil, "fixed layout": {Uuid: testUUID, CpuModel: "Nehalem", Queues: 3}} {
		t.Run(name, func(t *testing.T) {
			b := newBench(t)
			s := b.spec(hw, allSlots[:3], 0)
			s.Disks[1].Kind, s.Disks[2].Kind = Seed, CDROM
			m := b.boot(s)
			b.must(errors.Join(m.AddCPUs(b.ctx, cpus), m.Plug(b.ctx, b.disk("d3", 3, Plain)), m.PlugNIC(b.ctx, b.nic(natCard(1)))))
			b.must(os.Truncate(filepath.Join(filepath.Dir(b.base.Dir), "disk"), 2<<20))
			b.must(m.Grow(b.ctx, 0, 2<<20))
			want := b.addresses(m)
			if got := b.addresses(b.migrate(b.migrate(m, qemu), qemu)); !maps.Equal(got, want) {
				t.Errorf("the guest had %v and has %v", want, got)
			}
		})
	}
}

// UEFI reserves I/O space for every port that does not decline it, and there is little of it.
func TestLongUEFIBootsWithAllPorts(t *testing.T) {
	testenv.Long(t)
	vars, err := BlankUEFI(UEFI)
	if err != nil {
		testenv.Missing(t, "UEFI firmware (%v)", err)
	}
	b := newBench(t)
	flash := newExport(t, shortDir(t), MemoryOfUEFI)
	b.must(os.WriteFile(flash.file, vars, 0o600))
	s := b.spec(&pb.VMHardware{Uuid: testUUID, PortsBeforeNics: 8, NicPorts: state.LegacyNICPorts(nil, nil)}, allSlots, 0, 7)
	s.Firmware, s.MemoryBytes, s.Disks[1] = UEFI, 256<<20, Disk{Name: "vars", URI: flash.uri(), Slot: 1, Kind: Firmware}
	m := b.boot(s)
	want := map[string]string{"vd0": "05:00.0", "nic0-card": "0d:00.0", "nic7-card": "14:00.0", "vd15": "1c:00.0"}
	b.keeps(m, want)
	b.keeps(b.migrate(m, newerQEMU(t)), want)
}

// Each QEMU moves a disk's nodes between its threads in its own way.
func TestLongIOThreadOnNewerQEMU(t *testing.T) {
	testenv.Long(t)
	qemu := newerQEMU(t)
	r := boot(t, gib)
	r.count()
	r.dialConsole((&bench{t, r.ctx, r.m.Spec()}).migrate(r.m, qemu))
	if got := r.sh("cat /sys/class/dmi/id/product_uuid"); !strings.Contains(got, testUUID) {
		t.Errorf("the guest's UUID is %s", got)
	}
	for i, pause := range []bool{false, true, false} {
		size := int64(2+i) * gib
		r.nbd.grow(size)
		var err error
		if pause {
			err = errors.Join(r.m.Pause(r.ctx), r.m.Grow(r.ctx, 0, uint64(size)), r.m.Resume(r.ctx))
		} else {
			err = r.m.Grow(r.ctx, 0, uint64(size))
		}
		if err != nil {
			t.Fatal(err)
		}
		r.sh(fmt.Sprintf("while [ $(cat /sys/block/vda/size) != %d ]; do usleep 10000; done", size/512))
		r.goesOn(r.counted())
	}
	if nodes, err := r.m.blockNodes(r.ctx); err != nil || len(nodes) != 2 {
		t.Errorf("the disk has the nodes %v, %v", nodes, err)
	}
}

// A newer QEMU's q35 and its CPU model max are not the ones with which the guest was started.
func TestLongEarlierLayoutRunsOnNewerQEMU(t *testing.T) {
	testenv.Long(t)
	qemu, dir := newerQEMU(t), shortDir(t)
	r := &rig{t: t, ctx: t.Context(), dir: dir, nbd: newExport(t, dir, gib)}
	spec := specFor(t, r.ctx, dir, r.nbd)
	spec.Layout = Layout{}
	r.start(spec)
	r.count()
	b := &bench{t, r.ctx, spec}
	r.dialConsole(b.migrate(b.migrate(r.m, qemu), qemu))
	r.goesOn(r.counted())
}
