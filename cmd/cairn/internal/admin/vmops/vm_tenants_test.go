package vmops

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// twoTenants has every volume that is asked for. One named TENANT.NAME belongs to that tenant.
type twoTenants struct{ *admintest.TwoVMs }

func (m twoTenants) Query(ctx context.Context, q *pb.QueryRequest) (*pb.QueryReply, error) {
	rep, err := m.TwoVMs.Query(ctx, q)
	v := rep.Volumes[0]
	if tenant, _, has := strings.Cut(v.Name, "."); has {
		v.Tenant = tenant
	}
	if strings.HasSuffix(v.Name, "iso") {
		v.Tags = map[string]string{volumeops.ImageTag: "x.iso"}
	}
	rep.Networks = append(rep.Networks, &pb.Network{Name: "theirs", Bridge: "br1", Tenants: []string{"zeta"}}, &pb.Network{Name: "tagged", Bridge: "br2", Vlan: 5},
		&pb.Network{Name: "addressed", Bridge: "br3", Subnets: []string{"10.0.9.0/24"}})
	return rep, err
}

// Do names new NICs, as the metadata service does.
func (m twoTenants) Do(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	for i, n := range cmd.GetPutVm().GetVm().GetNics() {
		n.Name = fmt.Sprint("nic", i)
	}
	return m.TwoVMs.Do(ctx, cmd)
}

func TestVMGetsNothingOfAnotherTenant(t *testing.T) {
	s, m := twoVMService(t) // of the tenant acme
	s = serveInstead(t, s, m, twoTenants{m})
	ctx := t.Context()
	create := func(r CreateVM, tenant string) error {
		r.Name, r.Tenant = "new", &tenant
		_, err := s.Create(ctx, r)
		return err
	}
	addNIC := func(card string) error { _, err := s.AddNIC(ctx, AddNIC{VM: "web", NIC: card}); return err }
	_, cloned := s.planClone(ctx, &pb.VMSnapshot{Vm: &pb.VM{Name: "web", Volume: "c", Nics: []*pb.NIC{{Bridge: "br1"}}}, Volumes: []*pb.VMVolume{{Name: "c"}}},
		CloneVM{VM: "web", Name: "copy", Tenant: new("other")})
	for what, err := range map[string]error{
		"disk":                 s.AddDisk(ctx, AddVMDisk{VM: "web", Volume: "zeta.v"}),
		"disk of no tenant":    s.AddDisk(ctx, AddVMDisk{VM: "web", Volume: "v"}),
		"seed":                 s.AddDisk(ctx, AddVMDisk{VM: "web", Volume: "zeta.v", Role: "seed"}),
		"disc":                 s.InsertDisc(ctx, InsertDisc{VM: "web", Image: "zeta.iso"}),
		"drives":               s.Update(ctx, SetVM{VM: "web", CDROMs: &[]string{"zeta.iso"}}),
		"new tenant":           s.Update(ctx, SetVM{VM: "web", Tenant: new("zeta")}),
		"its disk moves":       volumeops.Volumes(s.Session).Update(ctx, volumeops.UpdateVolume{Name: "c", Tenant: new("zeta")}),
		"network":              addNIC("network=theirs"),
		"its bridge":           addNIC("bridge=br1"),
		"clone":                cloned,
		"first disk":           create(CreateVM{Volume: "zeta.v"}, "acme"),
		"image":                create(CreateVM{Image: "zeta.iso"}, "acme"),
		"beside a second disk": s.CheckTenants(ctx, &pb.VM{Name: "x", Volume: "v", Disks: []string{"acme.v"}}, Crossing{}, VMParts{volumes: []string{"zeta.v"}}),
		"disks of both":        create(CreateVM{Volume: "v", Disks: []string{"acme.v", "zeta.v"}}, ""),
	} {
		if err == nil || !strings.Contains(err.Error(), "--across-tenants") {
			t.Errorf("%s: got %v", what, err)
		}
	}
	for what, err := range map[string]error{
		"own disk":          s.AddDisk(ctx, AddVMDisk{VM: "web", Volume: "acme.v"}),
		"on request":        s.AddDisk(ctx, AddVMDisk{VM: "web", Volume: "zeta.v", Crossing: Crossing{true}}),
		"repeated":          s.AddDisk(ctx, AddVMDisk{VM: "web", Volume: "zeta.v"}),
		"image of nobody":   s.checkAddition(ctx, "web", Crossing{}, VMParts{images: []string{"iso"}}),
		"network of nobody": create(CreateVM{Volume: "acme.v", NICs: []string{"network=lan"}}, "acme"),
		"VM of no tenant":   create(CreateVM{Volume: "acme.v", Disks: []string{"v"}}, ""),
	} {
		if err != nil {
			t.Errorf("%s: %v", what, err)
		}
	}
}

// Without subnets, new NICs get no address, and may send from any.
func TestNetworkKeepsOmittedSubnets(t *testing.T) {
	s, m := twoVMService(t)
	networks := Networks(serveInstead(t, s, m, twoTenants{m}).Session)
	_, err := networks.Replace(t.Context(), SetVMNetwork{Name: "addressed", Bridge: new("br3")})
	admintest.WantRefusal(t, err, status.Invalid, "10.0.9.0/24")
	if n, err := networks.Replace(t.Context(), SetVMNetwork{Name: "addressed", Bridge: new("br3"), Subnets: []string{}}); err != nil || len(n.Subnets) > 0 {
		t.Errorf("got %+v, %v", n, err)
	}
}

func TestNetworkKeepsAnOmittedVLAN(t *testing.T) {
	s, m := twoVMService(t)
	networks := Networks(serveInstead(t, s, m, twoTenants{m}).Session)
	_, err := networks.Replace(t.Context(), SetVMNetwork{Name: "tagged", Bridge: new("br2")})
	admintest.WantRefusal(t, err, status.Invalid, "vlan (5)")
	if n, err := networks.Replace(t.Context(), SetVMNetwork{Name: "tagged", Bridge: new("br2"), VLAN: new(uint32)}); err != nil || n.VLAN != 0 {
		t.Errorf("got %+v, %v", n, err)
	}
}
