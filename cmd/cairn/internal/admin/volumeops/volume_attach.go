// This file attaches volumes, hands them over between hosts, and builds their status view.

package volumeops

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// HandOver transfers an attached volume to host, which attaches it.
func (s VolumeService) HandOver(ctx context.Context, name, host string, force bool) error {
	v, err := s.Meta.Volume(ctx, name)
	if err != nil {
		return err
	}
	if v.HolderSession == "" || v.Maintenance || v.HolderHost == host {
		return nil // an ordinary attach is enough
	}
	st, err := metaclient.OnHost(ctx, s.Meta, host, pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
	if err != nil {
		return err
	}
	if lost, err := s.detachIfLost(ctx, name, v.HolderHost, force); lost || err != nil {
		return EvenUnfenced(err)
	}
	err = metaclient.TellHost(ctx, s.Meta, v.HolderHost, pb.HostControlClient.HandOverVolume, &pb.HandOverVolumeRequest{Volume: name, Host: host, Session: st.Session, Force: force})
	if err != nil {
		return fmt.Errorf("cannot hand over volume %s: %w", name, err)
	}
	return nil
}

// ViewVolume converts a volume's metadata to its JSON form.
func ViewVolume(v *pb.Volume) health.Volume {
	w := health.Volume{ID: v.Id, Name: v.Name, SizeBytes: v.SizeBytes, Allocated: min(state.AllocatedBytes(v), v.SizeBytes), Trimmed: len(v.EmptyRuns) > 0, Replicas: v.Replicas, Wanted: v.ReplicasWanted, Domain: v.Domain,
		Epoch: v.Epoch, Revision: v.Revision, Holder: v.HolderHost, State: "free", Created: units.Time(v.CreatedUnixNs), Members: []health.Member{}, ETag: etag.Of(v)}
	w.Layers(v)
	if w.Borrowed = v.Borrowed || v.Maintenance; v.HolderHost != "" {
		w.State = "attached"
	}
	for _, m := range v.Members {
		mv := health.Member{Store: fmt.Sprintf("%x", m.Store), Host: m.Host, InSync: m.InSync, State: "in-sync"}
		if !m.InSync {
			mv.State, w.State = "out", w.State+", degraded"
			mv.Older = m.Older
			if mv.OutUnixNs = m.OutUnixNs; m.OutUnixNs > 0 {
				mv.OutSince = units.Time(m.OutUnixNs)
			}
		}
		w.Members = append(w.Members, mv)
	}
	w.Admin(v)
	if strings.Count(w.State, ", degraded") > 1 {
		w.State = strings.Replace(w.State, ", degraded", "", strings.Count(w.State, ", degraded")-1)
	}
	return w
}

// OriginName returns the name of a clone's parent as VOLUME@SNAPSHOT.
func (s VolumeService) OriginName(ctx context.Context, o *health.Origin) (string, error) {
	v, err := Images(s.Session).volumeOrShared(ctx, ByID(o.VolumeID))
	if status.Of(err) == status.NotFound { // a parent exists as long as its clones do, so it is hidden from the caller
		return "a volume outside your tenant", nil
	}
	if err != nil {
		return "", err
	}
	for _, l := range v.Layers {
		if l.Id == o.Layer {
			return ids.SnapshotName(v.Name, l.Name), nil
		}
	}
	return v.Name, nil
}

// Show returns a volume's status, merged from the metadata, its gateway and the hosts of its
// stores.
func (s VolumeService) Show(ctx context.Context, name string) (*health.Volume, error) {
	v, err := s.assessedVolume(ctx, name)
	if err != nil {
		return nil, err
	}
	w := ViewVolume(v)
	vms, err := s.VisibleVMs(ctx)
	if err != nil {
		return nil, err
	}
	for _, vm := range vms {
		if v.DeletedUnixNs == 0 && slices.Contains(state.VolumesOf(vm), v.Name) {
			w.VMs = append(w.VMs, vm.Name)
		}
	}
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return nil, err
	}
	for _, h := range hosts {
		if !h.Up {
			continue
		}
		st, err := metaclient.CallHost(ctx, s.Meta, h.Host, pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
		if err != nil {
			continue // show the state that the metadata has
		}
		w.Merge(v, st)
	}
	return &w, nil
}

// Attached is the JSON form of an attachment.
type Attached struct {
	_ struct{} `doc:"where a volume is served"`

	Volume string `json:"volume" doc:"name of the volume"`
	Host   string `json:"host" doc:"name of the host"`
	URI    string `json:"uri" doc:"NBD URI, which is valid only on the host's machine"`
	Device string `json:"device,omitempty" doc:"the kernel's block device, if there is one"`
}

// AttachVolume describes where and how to attach a volume.
type AttachVolume struct {
	request.Sets `kind:"attachment" unless:"armed device host-device takeover force"`

	Name       string `json:"-" path:"name" doc:"name"`
	Host       string `json:"host,omitempty" flag:"host" doc:"host to attach on (default: the current host, else this machine, else a host with a replica)"`
	HandOver   bool   `json:"handOver,omitempty" flag:"hand-over" doc:"make the current host flush and release the volume, without waiting for its lease to expire"`
	Takeover   bool   `json:"takeover,omitempty" flag:"takeover" doc:"take the volume from its current host and fence that host"`
	Force      bool   `json:"force,omitempty" flag:"force" doc:"with --hand-over or --takeover, proceed even if a client has the volume open"`
	Armed      bool   `json:"armed,omitempty" flag:"armed" doc:"prepare --host for a live migration; its first write moves the volume"`
	HostDevice bool   `json:"hostDevice,omitempty" flag:"host-device" doc:"create a block device on the host's machine and return its path"`

	ForgetClients bool `json:"forgetClients,omitempty" flag:"forget-clients" doc:"admit clients that have lost their connection to an earlier volume of this name, or to this one before a rollback"`
}

// Attach attaches a volume and returns its host and NBD URI.
func (s VolumeService) Attach(ctx context.Context, r AttachVolume) (*Attached, error) {
	if r.HandOver {
		if r.Host == "" {
			return nil, status.Errorf(status.Invalid, "--hand-over needs --host to name the target host")
		}
		if err := s.HandOver(ctx, r.Name, r.Host, r.Force); err != nil {
			return nil, err
		}
	}
	attach := s.AttachOn
	if r.Armed {
		attach = s.Arm
	}
	uri, on, err := attach(ctx, r.Name, r.Host, r.Takeover, r.Force)
	if err != nil {
		return nil, err
	}
	if r.ForgetClients { // only now, so that a refused attach leaves them bound
		again := &pb.AttachVolumeRequest{Volume: r.Name, Armed: r.Armed, ForgetClients: true}
		if _, err := metaclient.OnHost(ctx, s.Meta, on, pb.HostControlClient.AttachVolume, again); err != nil {
			return nil, err
		}
	}
	w := &Attached{Volume: r.Name, Host: on, URI: uri}
	if r.HostDevice {
		w.Device, err = s.HostDevice(ctx, r.Name, on)
	}
	return w, err
}

// AttachOn attaches a volume or a snapshot on host, or on the best host if host is empty. It
// returns the NBD URI and the host on which the URI is valid.
func (s VolumeService) AttachOn(ctx context.Context, name, host string, takeover, force bool) (uri, on string, err error) {
	if host != "" && s.Meta.ForTenant() {
		return "", "", status.Errorf(status.Permission, "only cluster operators can choose the host: omit --host")
	}
	if ids.IsSnapshot(name) {
		uri, on, _, err = Snapshots(s.Session).openSnapshot(ctx, name, host)
		return uri, on, err
	}
	v, err := s.Meta.Volume(ctx, name)
	if err != nil {
		return "", "", err
	}
	if host == "" {
		if host, err = s.ChooseHost(ctx, v, takeover); err != nil {
			return "", "", err
		}
	}
	rep, err := metaclient.OnHost(ctx, s.Meta, host, pb.HostControlClient.AttachVolume, &pb.AttachVolumeRequest{Volume: name, Takeover: takeover, Force: force})
	return rep.GetUri(), host, hintIfHolderDown(err, v, host)
}

// HostDevice makes a host expose a volume that it serves as a block device on its machine.
func (s VolumeService) HostDevice(ctx context.Context, name, host string) (path string, err error) {
	return s.hostDevice(ctx, name, host, false)
}

func (s VolumeService) hostDevice(ctx context.Context, name, host string, end bool) (string, error) {
	rep, err := metaclient.OnHost(ctx, s.Meta, host, pb.HostControlClient.VolumeDevice, &pb.VolumeDeviceRequest{Volume: name, End: end})
	return rep.GetPath(), err
}

// Arm prepares a live migration: host starts to serve a volume that another host holds, and the
// first write on host triggers the handover.
func (s VolumeService) Arm(ctx context.Context, name, host string, takeover, force bool) (uri, on string, err error) {
	if host == "" || takeover || force || ids.IsSnapshot(name) {
		return "", "", status.Errorf(status.Invalid, "--armed needs --host, the migration target, and cannot be used with a snapshot, --takeover or --force")
	}
	v, err := s.Meta.Volume(ctx, name)
	if err != nil {
		return "", "", err
	}
	if v.HolderHost != "" && v.HolderHost != host {
		if h, err := s.Meta.Host(ctx, v.HolderHost); err == nil && !h.Up { // a host that is down cannot hand the volume over
			return s.AttachOn(ctx, name, host, true, false)
		}
	}
	rep, err := metaclient.OnHost(ctx, s.Meta, host, pb.HostControlClient.AttachVolume, &pb.AttachVolumeRequest{Volume: name, Armed: true})
	if err == nil && !rep.Armed {
		s.Say("volume %s is attached on host %s, because no other host held it", name, host)
	}
	return rep.GetUri(), host, err
}

func init() { admin.ObjectKinds["attachment"] = admin.ObjectKind{Read: readAttachment} }

func readAttachment(ctx context.Context, s *admin.Session, name string) (any, error) {
	if ids.IsSnapshot(name) {
		return nil, status.Errorf(status.Unsupported, "the metadata does not record where snapshot %s is attached", name)
	}
	v, err := liveVolume(ctx, s, name)
	return admin.WithoutFields(v, etag.VolumeContent), err
}
