package vm_test

import (
	"bytes"
	"os"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/proto/pb"
)

// reader reads 32 KiB at every timer tick, from ever new places in the first 64 MiB of its disk.
var reader = guest.Sector{
	0x31, 0xc0, 0x8e, 0xd8, 0xfb, // xor ax,ax; mov ds,ax; sti
	0xf4, 0x66, 0x81, 0x06, 0x2b, 0x7c, 0x40, 0x09, 0x00, 0x00, // next: hlt; add dword [sector],37*64
	0x66, 0x81, 0x26, 0x2b, 0x7c, 0xff, 0xff, 0x01, 0x00, // and dword [sector],0x1ffff
	0xb4, 0x42, 0xb2, 0x80, 0xbe, 0x23, 0x7c, 0xcd, 0x13, 0xeb, 0xe2, // mov ah,READ; mov dl,0x80; mov si,request; int 0x13; jmp next
	16, 0, 64, 0, 0x00, 0x80, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, // request: 64 sectors to 0x8000, and sector
}

// One pass takes the guest two minutes, so only a prefetch makes its reads local before the test's patience ends.
func TestLongImageFollowsItsVM(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testkit.NeedQEMU(t)
	c := testkit.Up(t, testkit.Dir(t), "--hosts", "2", "--meta-nodes", "1")
	image := bytes.Repeat([]byte{0x55, 0xaa}, 32<<20)
	copy(image, reader)
	c.Must(os.WriteFile(c.Beside("raw"), image, 0o600))
	c.OK("host", "drain", "host-2")
	c.OK("image", "import", "os", c.Beside("raw"), "--format", "raw", "--replicas", "1")
	c.OK("host", "resume", "host-2")
	c.OK("vm", "create", "m", "--image", "os", "--memory", "64M", "--group", "g")
	t.Cleanup(func() { c.KillMachinesOf("m") })
	c.OK("vm", "start", "m", "--host", "host-2")
	s := c.Session()
	staying := func() float64 {
		rep, err := s.Meta.Query(t.Context(), &pb.QueryRequest{Q: &pb.QueryRequest_Place{Place: &pb.PlaceQuestion{Vm: "m"}}})
		c.Must(err)
		return rep.Place.Steps[slices.IndexFunc(rep.Place.Steps, func(s *pb.PlaceStep) bool { return s.Step == "stay" })].NetworkBytes
	}
	testkit.Until(t, "the remote reads have a price", func() bool { return staying() > 0 })
	c.AwaitVM("m", func(vm vmops.VM) bool { return vm.LocalReads != nil && *vm.LocalReads >= 0.9 })
	testkit.Until(t, "the cached reads are free", func() bool { return staying() == 0 })

	c.OK("vm", "create", "n", "--image", "os", "--memory", "64M", "--near", "g")
	t.Cleanup(func() { c.KillMachinesOf("n") })
	if c.OK("vm", "start", "n"); c.VMOn("n").Host != "host-2" { // it waits only briefly for the image's host
		t.Error("the second VM is not near the first")
	}
}
