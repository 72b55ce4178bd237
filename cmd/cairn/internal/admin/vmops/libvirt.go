// This file generates libvirt XML, and connects libvirt's hook and watcher to the cluster.

package vmops

import (
	"context"
	"log/slog"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/libvirt"
)

// DomainXML names an object, and the libvirt that its XML is for.
type DomainXML struct {
	Name    string `json:"-" path:"name" doc:"name"`
	Host    string `json:"-" query:"host" flag:"host" doc:"host on which the domain runs (default: where the first volume is or would be attached)"`
	Libvirt string `json:"-" query:"libvirt" flag:"libvirt" sample:"9.0.0" doc:"libvirt version to generate XML for, such as 9.0.0 (default: that of the local libvirtd; in the API, XML that suits every version)"`
}

// MachineXML selects the libvirt XML of a VM.
type MachineXML struct {
	DomainXML
	WithoutFirewall bool `json:"-" query:"withoutFirewall" flag:"without-firewall" doc:"leave out the firewall rules of the NICs, which the domain cannot have"`
}

// DiskXML selects the libvirt XML of a volume.
type DiskXML struct {
	DomainXML
	Target string `json:"-" query:"target" flag:"target" default:"vda" sample:"vdb" doc:"target device in the domain, such as vda or sda"`
}

// LibvirtDiskXML returns the libvirt disk element for a volume.
func (s VMService) LibvirtDiskXML(ctx context.Context, r DiskXML) (string, error) {
	v, err := s.Meta.Volume(ctx, r.Name)
	if err != nil {
		return "", err
	}
	socket, of, err := s.libvirtOf(ctx, v, r.Host, r.Libvirt)
	if err != nil {
		return "", err
	}
	return libvirt.Disk{Export: v.Name, Socket: socket, Target: r.Target}.XML(of)
}

// LibvirtXML returns the libvirt domain XML for a VM.
func (s VMService) LibvirtXML(ctx context.Context, r MachineXML) (string, error) {
	vm, err := s.Get(ctx, r.Name)
	if err != nil {
		return "", err
	}
	for _, n := range vm.Nics {
		if len(n.Allow) > 0 && !r.WithoutFirewall {
			return "", status.Errorf(status.Invalid, "%s of VM %s has firewall rules, and would be open to all inbound traffic in libvirt: add --without-firewall, and give the domain an nwfilter", n.Name, vm.Name)
		}
	}
	v, err := s.Meta.Volume(ctx, vm.Volume)
	if err != nil {
		return "", err
	}
	socket, of, err := s.libvirtOf(ctx, v, r.Host, r.Libvirt)
	if err != nil {
		return "", err
	}
	text, lacks, err := libvirt.Domain(vm, socket, of)
	for _, what := range lacks {
		s.Say("not included in the libvirt definition: %s", what)
	}
	return text, err
}

// libvirtOf returns the NBD socket and the libvirt version for which to generate a volume's XML.
func (s VMService) libvirtOf(ctx context.Context, v *pb.Volume, host, version string) (socket string, of libvirt.Version, err error) {
	if host == "" {
		if host, err = volumeops.Volumes(s.Session).ChooseHost(ctx, v, false); err != nil {
			return "", 0, err
		}
	}
	st, err := metaclient.OnHost(ctx, s.Meta, host, pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
	if err != nil {
		return "", 0, err
	}
	if version != "" {
		of, err = libvirt.ParseVersion(version)
		return st.Nbd, of, err
	}
	if of, err = libvirt.Ask(libvirt.DefaultSocket); err != nil {
		s.Say("libvirtd is not reachable on this machine, so this XML suits every version; with --libvirt 9.2.0 or " +
			"later, the disk also reconnects after a gateway restart")
	}
	return st.Nbd, of, nil
}

// libvirtCluster implements libvirt.Cluster for the watcher.
type libvirtCluster struct{ hostGateway }

var _ libvirt.Cluster = libvirtCluster{}

func (w libvirtCluster) Volume(ctx context.Context, name string) (*pb.Volume, error) {
	return w.s.Meta.Volume(ctx, name)
}

func (w libvirtCluster) Note(ctx context.Context, what string) error {
	return w.s.Do(ctx, &pb.Command{Op: &pb.Command_Note{Note: &pb.Note{What: what}}})
}

// WatchLibvirt supervises the domains of a libvirtd that have disks on a host.
func (s VMService) WatchLibvirt(ctx context.Context, host, nbd, socket string, log *slog.Logger) error {
	return libvirt.Watch(ctx, libvirt.Config{Libvirt: socket, NBD: nbd, Host: host, Cluster: libvirtCluster{hostGateway{s.Session, host}}, Log: log})
}

// LibvirtHook handles a call of libvirt's hook on a host.
func (s VMService) LibvirtHook(ctx context.Context, host, nbd, operation, definition string) (string, error) {
	return libvirt.Hook(ctx, hostGateway{s.Session, host}, nbd, operation, definition)
}

// hostGateway implements libvirt.Gateway for one host.
type hostGateway struct {
	s    *admin.Session
	host string
}

var _ libvirt.Gateway = hostGateway{}

func (g hostGateway) Attach(ctx context.Context, volume string) error {
	_, err := metaclient.OnHost(ctx, g.s.Meta, g.host, pb.HostControlClient.AttachVolume, &pb.AttachVolumeRequest{Volume: volume})
	return err
}

func (g hostGateway) AttachUnused(ctx context.Context, volume string) error {
	if err := g.Attach(ctx, volume); err != nil {
		return err
	}
	open, err := volumeops.Volumes(g.s).IsOpen(ctx, g.host, volume)
	if open {
		err = status.Errorf(status.Held, "volume %s is already open on host %s: only one VM can use a disk at a time", volume, g.host)
	}
	return err
}

func (g hostGateway) Arm(ctx context.Context, volume string) error {
	_, _, err := volumeops.Volumes(g.s).Arm(ctx, volume, g.host, false, false)
	return err
}

func (g hostGateway) DetachUnused(ctx context.Context, volume string) error {
	if open, err := volumeops.Volumes(g.s).StaysOpen(ctx, g.host, volume); open || err != nil {
		return err // another VM is using it
	}
	return metaclient.TellHost(ctx, g.s.Meta, g.host, pb.HostControlClient.DetachVolume, &pb.DetachVolumeRequest{Volume: volume})
}

func (g hostGateway) Armed(ctx context.Context) ([]string, error) {
	st, err := metaclient.OnHost(ctx, g.s.Meta, g.host, pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
	return st.GetArmed(), err
}

func (g hostGateway) SocketOf(ctx context.Context, volume string) (string, error) {
	v, err := g.s.Meta.Volume(ctx, volume)
	if err != nil || volumeops.IsDetached(v) {
		return "", err
	}
	st, err := metaclient.OnHost(ctx, g.s.Meta, v.HolderHost, pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
	return st.GetNbd(), err
}
