package clusterops

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestHostDevicesTellForeignStoresApart(t *testing.T) {
	hosts := []*pb.HostState{{Host: &pb.Host{Name: "h"}, Stores: []*pb.StoreState{{Store: &pb.Store{Id: []byte("11111")}}}}}
	got := viewHostDevices(&pb.ListBlockDevicesReply{Devices: []*pb.BlockDevice{{State: "store", Store: []byte("11111")}, {State: "store", Store: []byte("22222")}, {State: "free"}}}, hosts)
	for i, want := range []string{"store|3131313131|31313131 of host h", "signature||store 32323232, which", "free||"} {
		if d := got.Devices[i]; !strings.HasPrefix(d.State+"|"+d.Store+"|"+d.Detail, want) {
			t.Errorf("%+v, want %s", d, want)
		}
	}
}
