package vmops

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestNICViewMarksAPendingModel(t *testing.T) {
	for _, c := range []struct{ now, next, want string }{
		{"", "", "-"},
		{"e1000e", "e1000e", "-; e1000e"},
		{"", "e1000e", "-; virtio, from the next start e1000e"},
		{"e1000e", "", "-; e1000e, from the next start virtio"},
	} {
		vm := &pb.VM{Nics: []*pb.NIC{{Name: "nic0", Model: c.next}}}
		if got := nicViews(vm, []*pb.NICState{{Nic: &pb.NIC{Name: "nic0", Model: c.now}}})[0].String(); !strings.HasSuffix(got, c.want) {
			t.Errorf("%+v: %s", c, got)
		}
	}
}
