package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// sataText describes a VM's SATA devices as PORT=VOLUME, with discs in parentheses.
func sataText(vm *pb.VM) string {
	var words []string
	for _, d := range vm.Sata {
		words = append(words, fmt.Sprintf(map[bool]string{false: "%d=%s", true: "%d=(%s)"}[d.Cdrom], d.Port, d.Volume))
	}
	return strings.Join(words, " ")
}

// guestSettings each need a host and a cluster of this version.
var guestSettings = map[string]func(*pb.VM){
	"a SATA disk":    func(vm *pb.VM) { vm.Sata = []*pb.SATADevice{{Volume: vm.Volume}} },
	"an empty drive": func(vm *pb.VM) { vm.Sata = []*pb.SATADevice{{Cdrom: true}} },
	"a profile":      func(vm *pb.VM) { vm.Profile = ProfileWindows },
	"a time zone":    func(vm *pb.VM) { vm.Timezone = "Asia/Tokyo" },
	"e1000e":         func(vm *pb.VM) { vm.Nics[0].Model = ModelE1000E },
	"a boot file":    func(vm *pb.VM) { vm.Nics[0].BootFile = "tftp://10.0.0.1/a" },
	"network boot":   func(vm *pb.VM) { vm.Boot = []string{":nic0"} },
}

func plainVM() *pb.VM {
	return &pb.VM{Name: "m", Volume: "m", Cpus: 1, Desired: "stopped", Nics: []*pb.NIC{{Bridge: "br0"}}}
}

func TestGuestSettingsNeedUpgradedClusterAndHost(t *testing.T) {
	for what, set := range guestSettings {
		c, vm := newYard(t, 1), plainVM()
		set(vm)
		c.raise(GuestFormat - 1)
		if err := CheckFormat(c.kv, putVM(vm, true)); status.Of(err) != status.Unsupported {
			t.Errorf("%s before the upgrade is finished: %v", what, err)
		}
		c.raise(GuestFormat)
		c.ok(putVM(vm, true))
		wantKind(t, c.to("m", "h0"), status.Unsupported, WithoutGuestDevices)
	}
}

// An older node refuses a device in the boot order and stores the other fields, and so must this one.
func TestGuestSettingsHaveNoEffectBeforeVersion7(t *testing.T) {
	c, vm := newYard(t, 1), plainVM()
	c.raise(GuestFormat - 1)
	vm.Boot = []string{":nic0"}
	wantKind(t, c.do(putVM(vm, true)), status.Invalid, "cannot boot from")
	vm.Boot, vm.Profile, vm.Disks, vm.Roles = nil, ProfileWindows, []string{"disc"}, map[string]string{"disc": RoleCDROM}
	if got := c.ok(putVM(vm, true)).Vm; got.GenerationId != "" || len(got.Sata) > 0 {
		t.Errorf("stored %v", got)
	}
}

func TestGuestSettingsAreValidated(t *testing.T) {
	c := newYard(t, 1)
	c.raise(Format)
	for words, set := range map[string]func(*pb.VM){
		"not a valid profile":   func(vm *pb.VM) { vm.Profile = "dos" },
		"not a valid NIC model": func(vm *pb.VM) { vm.Nics[0].Model = "ne2k" },
		"not a valid boot file": func(vm *pb.VM) { vm.Nics[0].BootFile = "tftp://server/a" },
		"a NAT interface":       func(vm *pb.VM) { vm.Nics[0].Bridge, vm.Boot = UserMode, []string{":nic0"} },
		"port 6":                func(vm *pb.VM) { vm.Sata = []*pb.SATADevice{{Port: 6, Cdrom: true}} },
		"port 2":                func(vm *pb.VM) { vm.Sata = []*pb.SATADevice{{Port: 2, Cdrom: true}, {Port: 2, Volume: "m"}} },
		"both SATA and vhost-user": func(vm *pb.VM) {
			vm.Sata, vm.Transports = []*pb.SATADevice{{Volume: "m"}}, map[string]string{"m": TransportVhostUser}
		},
	} {
		vm := plainVM()
		set(vm)
		wantKind(t, c.do(putVM(vm, true)), status.Invalid, words)
	}
	vm := plainVM()
	for i := range sataPorts + 1 {
		if err := AddSATA(vm, &pb.SATADevice{Cdrom: true}); (err != nil) != (i == sataPorts) {
			t.Errorf("drive %d: %v", i, err)
		}
	}
}

func TestSATADevicesFollowVolumes(t *testing.T) {
	c, vm := newYard(t, 1), plainVM()
	c.raise(Format)
	vm.Disks, vm.Roles = []string{"a", "b", "disc"}, map[string]string{"disc": RoleCDROM}
	want := func(text string) {
		t.Helper()
		if vm = c.ok(putVM(vm, vm.Revision == 0)).Vm; sataText(vm) != text {
			t.Fatalf("has %s, want %s", sataText(vm), text)
		}
	}
	if want("3=(disc)"); NeedsGuestDevices(vm) {
		t.Error("an older host cannot run a VM that it could run before")
	}
	for _, name := range []string{"a", "b"} {
		if err := SetBus(vm, name, BusSATA); err != nil {
			t.Fatal(err)
		}
	}
	want("3=(disc) 0=a 1=b")
	vm.Disks, vm.Roles, vm.Boot = []string{"b"}, nil, []string{":cdrom0", ":nic0", "b"}
	want("3=() 1=b")
	vm.Disks, vm.Roles, vm.Nics = []string{"other", "b"}, map[string]string{"other": RoleCDROM}, nil
	want("3=(other) 1=b")
	if err := RenameVolumes(vm, map[string]string{"m": "n", "b": "c"}); err != nil || sataText(vm) != "3=() 1=c" || !slices.Equal(vm.Boot, []string{":cdrom0", "c"}) {
		t.Errorf("renamed to %s, booting from %v: %v", sataText(vm), vm.Boot, err)
	}
}

func TestGenerationChangesWhenDisksGoBack(t *testing.T) {
	c := newVMCluster(t)
	seen := []string{""}
	renewed := func(after string, vm *pb.VM) {
		t.Helper()
		if slices.Contains(seen, vm.GenerationId) {
			t.Errorf("after %s the generation ID is %q, which is not new", after, vm.GenerationId)
		}
		seen = append(seen, vm.GenerationId)
	}
	c.edit(func(vm *pb.VM) { vm.Profile = ProfileWindows })
	renewed("setting the profile", c.web())
	snap := c.snapshotWeb("a", "")
	if c.edit(func(vm *pb.VM) { vm.Cpus, vm.GenerationId = 2, "chosen" }); c.web().GenerationId != seen[1] {
		t.Errorf("a snapshot and a change of settings give the generation ID %q", c.web().GenerationId)
	}
	for range 2 {
		c.ok(rollbackVM("a"))
		renewed("a rollback", c.web())
	}
	c.ok(&pb.Command{Op: &pb.Command_RollbackVolume{RollbackVolume: &pb.RollbackVolume{Volume: "acme.data", Snapshot: "a"}}})
	renewed("the rollback of one disk", c.web())
	renewed("cloning", c.ok(assemble(cloneWeb(snap, "acme.copy"))).Vm)
}

func TestOnlyDiscsOfARunningVMAreAssembled(t *testing.T) {
	c := newVMCluster(t)
	c.snapshotWeb("a", "")
	c.ok(registerHost(&pb.Host{Name: "new", Cpus: 4, Features: Features()}))
	c.edit(func(vm *pb.VM) { vm.Nics, vm.Sata = nil, []*pb.SATADevice{{Cdrom: true}} })
	c.ok(bindVM(&pb.BindVM{Vm: webVM, Revision: c.web().Revision, Host: "new", Desired: "running"}))
	adding := func(role string, retire ...string) *pb.Command {
		vm := c.web()
		vm.Disks, vm.Roles["acme.disc"] = append(vm.Disks, "acme.disc"), role
		return assemble(&pb.AssembleVM{Retire: retire, Clones: []*pb.CloneVolume{{Volume: webVM, Snapshot: "a", Name: "acme.disc"}}, Put: &pb.PutVM{Vm: vm, Revision: vm.Revision}})
	}
	c.refused(adding(RoleSeed), status.Held, "stop it first")
	c.refused(adding(RoleCDROM, webVM+"-tpm"), status.Held, "stop it first")
	if vm := c.ok(adding(RoleCDROM)).Vm; sataText(vm) != "0=(acme.disc)" || vm.Host != "new" {
		t.Errorf("it is %v", vm)
	}
}
