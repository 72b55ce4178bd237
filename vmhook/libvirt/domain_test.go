package libvirt

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/pb"
)

// The hook finds the disks of an exported VM, and libvirt's schema accepts the domain.
func TestDomainExport(t *testing.T) {
	for _, c := range []struct {
		vm           *pb.VM
		disks, lacks string
	}{
		{&pb.VM{Name: "a", Cpus: 1, MemoryBytes: 1 << 28, Volume: "root", Kernel: "/boot/k", Append: "a='<b>'"}, "[root:vda]", ""},
		{&pb.VM{Name: "b", Cpus: 4, MemoryBytes: 1 << 30, Volume: "c", Disks: []string{"b-uefi", "setup", "data", "b-tpm"}, Boot: []string{"setup"}, Firmware: "uefi-secure", Display: "vnc",
			Roles: map[string]string{"b-uefi": "firmware", "setup": "cdrom", "b-tpm": "tpm"},
			Nics:  []*pb.NIC{{Bridge: "br0", Vlan: 5, Mac: "52:54:00:00:00:01"}, {Bridge: ":user", Mac: "52:54:00:00:00:02"}}}, "[c:vda setup:sda data:vdb]", "UEFI TPM filters"},
	} {
		text, lacks, err := Domain(c.vm, "/run/nbd.sock", 0)
		m, rerr := readMachine(text)
		if err != nil || rerr != nil {
			t.Fatal(err, rerr)
		}
		var disks []string
		for _, d := range m.disksOn("/run/nbd.sock") {
			disks = append(disks, d.Export+":"+d.Target)
		}
		if fmt.Sprint(disks) != c.disks || len(lacks) != len(strings.Fields(c.lacks)) {
			t.Errorf("VM %s has the disks %v and lacks %q", c.vm.Name, disks, lacks)
		}
		t.Run("schema of "+c.vm.Name, func(t *testing.T) { validate(t, text) })
	}
}

func TestDomainHasGuestSettings(t *testing.T) {
	text, _, err := Domain(&pb.VM{Name: "win", Cpus: 1, MemoryBytes: 1 << 30, Volume: "c", Disks: []string{"setup"}, Roles: map[string]string{"setup": "cdrom"},
		Sata: []*pb.SATADevice{{Volume: "c"}, {Port: 1, Cdrom: true, Volume: "setup"}, {Port: 4, Cdrom: true}}, Boot: []string{":cdrom1", ":nic0"},
		Nics:    []*pb.NIC{{Name: "nic0", Bridge: "br0", Mac: "52:54:00:00:00:01", Model: "e1000e"}},
		Profile: "windows", Timezone: "Europe/Paris", GenerationId: "00112233-4455-6677-8899-aabbccddeeff"}, "/run/nbd.sock", 0)
	for _, want := range []string{"dev='sda' bus='sata'", "dev='sdb' bus='sata'", "<target dev='sdc' bus='sata'/><boot order='1'/>", "unit='4'",
		"<model type='e1000e'/><boot order='2'/>", "<stimer state='on'/>", "timezone='Europe/Paris'", "<genid>00112233-"} {
		if err != nil || !strings.Contains(text, want) {
			t.Fatalf("no %s (%v):\n%s", want, err, text)
		}
	}
	validate(t, text)
}

// validate checks a domain definition against libvirt's schema.
func validate(t *testing.T, text string) {
	t.Helper()
	testenv.Programs(t, "virsh")
	file := filepath.Join(t.TempDir(), "vm.xml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	// The built-in test driver needs no daemon. It has no KVM, which it reports only after the
	// schema check has passed.
	out, err := exec.Command("virsh", "-c", "test:///default", "define", "--validate", file).CombinedOutput()
	if err != nil && !strings.Contains(string(out), "could not find capabilities") {
		t.Errorf("%v: %s\n%s", err, out, text)
	}
}
