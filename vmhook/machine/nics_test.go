package machine

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A NIC's port follows from its name, and descriptors are numbered in the order of the NICs.
func TestNICArgs(t *testing.T) {
	f := os.Stdin
	s := &Spec{Name: "vm", NICs: []NIC{
		{Card: &pb.NIC{Name: "nic3", Bridge: "br0", Mac: "02:00:00:00:00:03"}, Host: f, Second: f},
		{Card: &pb.NIC{Name: "nic0", Slot: pulled}},
		{Card: &pb.NIC{Name: "nic1", Bridge: ":user", Mac: "02:00:00:00:00:01"}, Host: f, Second: f},
		{Card: &pb.NIC{Name: "nic2", Bridge: "br0", Mac: "02:00:00:00:00:02", Slot: "spare1"}, Host: f},
	}}
	if err := s.checkNICs(); err != nil {
		t.Fatal(err)
	}
	s.numberNICs()
	args, err := s.nicArgs()
	want := fmt.Sprintf(`-device pcie-root-port,id=port-nic3,addr=1a,chassis=67
-netdev tap,id=nic3,fd=%d,vhost=on,vhostfd=%d
-device {"bus":"port-nic3","driver":"virtio-net-pci","id":"nic3-card","mac":"02:00:00:00:00:03","netdev":"nic3","romfile":""}
-device pcie-root-port,id=port-nic0,addr=17,chassis=64
-device pcie-root-port,id=port-nic1,addr=18,chassis=65
-netdev socket,id=nic1,fd=%d
-device {"bus":"port-nic1","driver":"virtio-net-pci","id":"nic1-card","mac":"02:00:00:00:00:01","netdev":"nic1","romfile":""}
-netdev tap,id=nic2,fd=%d
-device {"bus":"spare1","driver":"virtio-net-pci","id":"nic2-card","mac":"02:00:00:00:00:02","netdev":"nic2","romfile":""}`, nicFD, nicFD+1, nicFD+2, nicFD+4)
	if got := strings.ReplaceAll(strings.Join(args, " "), " -", "\n-"); err != nil || got != want {
		t.Errorf("%v\n%s\nwant\n%s", err, got, want)
	}
	for _, n := range []NIC{{Card: &pb.NIC{Name: "nic8"}, Host: f}, {Card: &pb.NIC{Name: "nic0"}}, {Card: &pb.NIC{Name: "nic3"}, Host: f}} {
		bad := &Spec{Name: "vm", NICs: []NIC{s.NICs[0], n}}
		if err := bad.checkNICs(); !errors.Is(err, status.Invalid) {
			t.Errorf("%v: %v", n.Card, err)
		}
	}
}
