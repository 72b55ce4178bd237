package libvirt

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestDomainHasTheVMsHardware(t *testing.T) {
	const uuid = "0f1e2d3c-4b5a-8978-8796-a5b4c3d2e1f0"
	for _, c := range []struct {
		model   string
		version Version
		cpu     string
		lacks   int
	}{
		{"host", 9_000_000, "host-passthrough", 1},
		{"Westmere", 9_000_000, ">Westmere<", 1},
		{"Westmere-v2", 9_000_000, "host-model", 2},
		{"Westmere-v2", versionedModelsSince, ">Westmere-v2<", 1},
	} {
		vm := &pb.VM{Name: "a", Cpus: 1, MemoryBytes: 1 << 28, Volume: "root", Hardware: &pb.VMHardware{Uuid: uuid, MachineType: "pc-q35-7.2", CpuModel: c.model}}
		text, lacks, err := Domain(vm, "/run/nbd.sock", c.version)
		if err != nil || len(lacks) != c.lacks || !strings.Contains(text, c.cpu) || !strings.Contains(text, "<uuid>"+uuid) || !strings.Contains(text, "machine='pc-q35-7.2'") {
			t.Errorf("%s: %v, lacks %q\n%s", c.model, err, lacks, text)
		}
		if c.version < versionedModelsSince {
			t.Run("schema with "+c.model, func(t *testing.T) { validate(t, text) })
		}
	}
}
