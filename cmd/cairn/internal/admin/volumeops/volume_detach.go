// This file detaches volumes, also from hosts that are down.

package volumeops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/share"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A reachable host detaches a volume itself. A volume on a lost host is detached in two steps:
//
//	 1. The metadata service ends the epoch (meta/state/force_detach.go), so the lost host gets
//	    no more leases.
//	 2. Another host borrows the volume and returns it. That attach waits for the lease to
//	    expire, seals the replicas against the lost host and flushes that host's writes.
//
// If step 2 is interrupted or impossible, the detach fails, and the next detach or attach performs it.

const (
	probeWait  = 3 * time.Second        // timeout of a trivial call to a host
	probeEvery = 250 * time.Millisecond // retry interval while a host is unreachable
	lostAfter  = 10 * time.Second       // downtime after which a host counts as lost; a restart takes less
	FenceWait  = 15 * time.Second       // timeout of step 2: one lease plus the attach
)

// errUnfenced is in the error of a detach whose step 2 has failed.
var errUnfenced = errors.New("its replicas may still accept writes from its previous host")

// EvenUnfenced takes the result of a detach for a caller that goes on to attach, recover or delete the volume.
// Each of those fences the previous host itself.
func EvenUnfenced(err error) error {
	if errors.Is(err, errUnfenced) {
		return nil
	}
	return err
}

func (s VolumeService) detach(ctx context.Context, name string) error {
	return EvenUnfenced(s.Detach(ctx, DetachVolume{Name: name}))
}

// DetachVolume describes how to detach a volume.
type DetachVolume struct {
	request.Sets `kind:"attachment" unless:"host force"`

	Name  string `json:"-" path:"name" doc:"name"`
	Host  string `json:"host,omitempty" flag:"host" doc:"host to detach from; also cancels an armed attachment there"`
	Force bool   `json:"force,omitempty" flag:"force" doc:"detach even if a client is using the volume, or writes are waiting for space or offline stores"`
}

// Detach detaches a volume, or closes the views of VOLUME@SNAPSHOT. With r.Force it does so even if
// the volume is in use, and does not wait for an unreachable host.
func (s VolumeService) Detach(ctx context.Context, r DetachVolume) error {
	if r.Host != "" {
		return s.DetachFrom(ctx, r.Name, r.Host, r.Force)
	}
	if ids.IsSnapshot(r.Name) {
		return Snapshots(s.Session).closeSnapshot(ctx, r.Name, r.Force)
	}
	v, err := s.Meta.Volume(ctx, r.Name)
	if err != nil {
		return err
	}
	if v.HolderHost == "" {
		s.Say("volume %s is not attached", r.Name)
		if v.Moved { // a forced detach has not sealed the replicas
			return s.fence(ctx, v, "")
		}
		return nil
	}
	if err := checkNoDevice(v.Name); err != nil {
		return err
	}
	for {
		err := s.endEpoch(ctx, v, r.Force)
		if err == nil && !r.Force {
			return s.checkNotPassedOn(ctx, v)
		}
		if k := status.Of(err); k != status.NotFound && k != status.Fenced {
			return err
		}
		if v.Maintenance { // only a repair holds it, and any attach ends that
			return nil
		}
		now, again := s.Meta.Volume(ctx, fmt.Sprintf("id:%d", v.Id))
		switch {
		case again != nil:
			return again
		case now.HolderHost != v.HolderHost && (v.Client == "" || now.Client != v.Client):
			return nil // the attachment has ended in another way
		case now.Epoch == v.Epoch:
			return fmt.Errorf("host %s holds volume %s but does not serve it: retry, or run `cairn volume detach %s --force` (%w)", v.HolderHost, v.Name, v.Name, err)
		}
		v = now // its host has restarted, or its client has moved to another gateway
	}
}

// checkNotPassedOn returns an error if v's host has not detached it, but handed it to the host where
// it is armed. The detach has succeeded as far as is known if that cannot be found out.
func (s VolumeService) checkNotPassedOn(ctx context.Context, v *pb.Volume) error {
	ctx, cancel := context.WithTimeout(ctx, probeWait)
	defer cancel()
	now, err := s.Meta.Volume(ctx, fmt.Sprintf("id:%d", v.Id))
	if err != nil || now.HolderHost == "" || now.HolderHost == v.HolderHost {
		return nil
	}
	st, err := metaclient.OnHost(ctx, s.Meta, now.HolderHost, pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
	if err != nil || !slices.Contains(st.Armed, v.Name) {
		return nil
	}
	return status.Errorf(status.Held, "volume %s has moved to host %s, where it was armed for a migration: if no guest needs it there, wait until it "+
		"serves, and detach it again", v.Name, now.HolderHost)
}

// EndEpoch detaches v from the host that holds it, for its client. It returns status.NotFound if that host
// does not serve the volume, and status.Fenced if v is out of date.
func (s VolumeService) EndEpoch(ctx context.Context, v *pb.Volume, force bool) error {
	return EvenUnfenced(s.endEpoch(ctx, v, force))
}

func (s VolumeService) endEpoch(ctx context.Context, v *pb.Volume, force bool) error {
	lost, err := s.HostLost(ctx, v.HolderHost, v.Name, force)
	if err != nil {
		return err
	}
	if lost {
		return s.ForceDetach(ctx, v, v.HolderHost)
	}
	err = s.askHolder(ctx, v, &pb.DetachVolumeRequest{Volume: v.Name, Force: force})
	if status.Of(err) != status.NotFound || !force || v.Maintenance {
		return err
	}
	return s.ForceDetach(ctx, v, "") // the host failed to attach it again
}

// askHolder asks v's host to detach it. A gateway reports success also if its external client has
// just failed over to another one. The error is then status.Fenced.
func (s VolumeService) askHolder(ctx context.Context, v *pb.Volume, r *pb.DetachVolumeRequest) error {
	err := metaclient.TellHost(ctx, s.Meta, v.HolderHost, pb.HostControlClient.DetachVolume, r)
	if err != nil || v.Client == "" {
		return err
	}
	now, err := s.Meta.Volume(ctx, ByID(v.Id))
	if err == nil && now.HolderHost != "" && now.Client == v.Client && now.Epoch > v.Epoch {
		return status.Errorf(status.Fenced, "volume %s has moved to host %s with its client %s: retry", v.Name, now.HolderHost, v.Client)
	}
	if status.Of(err) == status.NotFound {
		return nil
	}
	return err
}

// DetachFrom detaches a volume that is attached or armed on one particular host, unless a client
// has it open there. If the volume has moved to another host, it stays attached there.
func (s VolumeService) DetachFrom(ctx context.Context, name, host string, force bool) error {
	lost, err := s.detachIfLost(ctx, name, host, force)
	if lost || err != nil {
		return err
	}
	if _, err := s.hostDevice(ctx, name, host, true); err != nil {
		return err
	}
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return err
	}
	if slices.Contains(LocalHosts(ctx, hosts), host) {
		if err := checkNoDevice(name); err != nil {
			return err
		}
	}
	if !force {
		open, err := s.StaysOpen(ctx, host, name)
		if open {
			err = status.Errorf(status.Held, "volume %s is open on host %s: stop its client first, or use --force", name, host)
		}
		if err != nil {
			return err
		}
	}
	err = metaclient.TellHost(ctx, s.Meta, host, pb.HostControlClient.DetachVolume, &pb.DetachVolumeRequest{Volume: name, Force: force})
	if status.Of(err) == status.NotFound {
		s.Say("volume %s is not attached on host %s", name, host)
		return nil
	}
	return err
}

// detachIfLost reports whether a host is lost, and then detaches the volume if that host
// holds it.
func (s VolumeService) detachIfLost(ctx context.Context, name, host string, force bool) (lost bool, err error) {
	if lost, err = s.HostLost(ctx, host, name, force); !lost || ids.IsSnapshot(name) {
		return lost, err
	}
	v, err := s.Meta.Volume(ctx, name)
	if err == nil && v.HolderHost == host {
		err = s.ForceDetach(ctx, v, host)
	} else if err == nil && v.HolderHost == "" && v.Moved { // an earlier attempt has not sealed the replicas
		err = s.fence(ctx, v, host)
	}
	return true, err
}

// HostLost waits until a host answers a call about a volume, or has been down for lostAfter.
// With force, one unanswered call is enough.
func (s VolumeService) HostLost(ctx context.Context, host, volume string, force bool) (bool, error) {
	for start := time.Now(); ; {
		h, err := s.Meta.Host(ctx, host)
		if err != nil {
			return false, err
		}
		waited := time.Since(start)
		probe, cancel := context.WithTimeout(ctx, probeWait)
		_, err = metaclient.CallHost(probe, s.Meta, h.Host, pb.HostControlClient.VolumeStats, &pb.VolumeRef{Volume: volume})
		cancel()
		switch k := status.Of(err); {
		case ctx.Err() != nil, overShare(err):
			return false, err
		case k != status.Unavailable && k != status.Timeout:
			return false, nil
		case force, !h.Up && max(waited, time.Duration(h.LastSeenMs)*time.Millisecond) >= lostAfter:
			return true, nil
		case waited >= lostAfter:
			return false, status.Errorf(status.Unavailable, "host %s sends heartbeats but is unreachable at %s: check the network, or run `cairn volume detach "+
				"%s --force`, which fences the host", host, h.Host.ControlAddr, volume)
		}
		if linux.Sleep(ctx, probeEvery) != nil {
			return false, err
		}
	}
}

// overShare reports whether a call was refused as beyond the caller's share. Such an error has the
// kind Unavailable, but comes from a host that is alive.
func overShare(err error) bool { return err != nil && share.IsRefusal(err.Error()) }

// hintIfHolderDown adds a remedy to the error of a call that only v's holder can serve.
func hintIfHolderDown(err error, v *pb.Volume, asked string) error {
	if asked != v.HolderHost || status.Of(err) != status.Unavailable || overShare(err) {
		return err
	}
	return fmt.Errorf("%w; if that host is lost, run `cairn volume detach %s` first", err, v.Name)
}

// ForceDetach ends v's epoch in the metadata and fences its holder, without the help of the
// host named lost.
func (s VolumeService) ForceDetach(ctx context.Context, v *pb.Volume, lost string) error {
	err := s.Do(ctx, &pb.Command{Op: &pb.Command_ForceDetach{ForceDetach: &pb.ForceDetach{VolumeId: v.Id, Epoch: v.Epoch}}})
	if err != nil {
		return err
	}
	s.Say("volume %s is detached in the metadata, without host %s", v.Name, v.HolderHost)
	return s.fence(ctx, v, lost)
}

// fence seals the replicas of a volume that was detached by force, or fails with errUnfenced.
func (s VolumeService) fence(ctx context.Context, v *pb.Volume, lost string) error {
	ctx, cancel := context.WithTimeout(ctx, FenceWait)
	defer cancel()
	hosts, err := s.fencingHosts(ctx, v, lost)
	for _, host := range hosts {
		var l *loan
		if l, err = s.borrowFrom(ctx, host, v.Name, forReading); err == nil {
			l.end()
			return nil
		}
		if status.Of(err) == status.Held { // another attach was faster
			return nil
		}
		if ctx.Err() != nil {
			break
		}
	}
	return status.Errorf(status.Unavailable, "volume %s is detached, but %w (%s): repeat the command once they are reachable; "+
		"an attach, a recovery or a removal of the volume also stops those writes", v.Name, errUnfenced, status.Plain(err))
}

// fencingHosts lists the hosts that may be able to attach v, at least one.
func (s VolumeService) fencingHosts(ctx context.Context, v *pb.Volume, lost string) ([]string, error) {
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return nil, err
	}
	var up []string
	for _, h := range hosts {
		if h.Up && h.Host.Name != lost {
			up = append(up, h.Host.Name)
		}
	}
	reachable := slices.ContainsFunc(v.Members, func(m *pb.Member) bool { return m.InSync && slices.Contains(up, m.Host) })
	if len(up) == 0 || len(v.Members) > 0 && !reachable {
		return nil, status.Errorf(status.Unavailable, "no host with an in-sync replica is up")
	}
	if !s.Meta.ForTenant() {
		return up, nil
	}
	for { // the metadata service chooses the host, and notices a lost one within seconds
		host, err := s.Meta.PlaceVolume(ctx, v.Name)
		if err == nil && host != lost {
			return []string{host}, nil
		}
		if err = cmp.Or(err, linux.Sleep(ctx, probeEvery)); err != nil {
			return nil, err
		}
	}
}

func (s VolumeService) IsOpen(ctx context.Context, host, volume string) (bool, error) {
	st, err := metaclient.OnHost(ctx, s.Meta, host, pb.HostControlClient.VolumeStats, &pb.VolumeRef{Volume: volume})
	return st.GetConnections() > 0, err
}

// StaysOpen reports whether a volume is still open after closeGrace.
func (s VolumeService) StaysOpen(ctx context.Context, host, volume string) (bool, error) {
	for end := time.Now().Add(closeGrace); ; {
		open, err := s.IsOpen(ctx, host, volume)
		if !open { // an error means that it is not attached; it may be armed
			return false, nil
		}
		if err = cmp.Or(err, linux.Sleep(ctx, 50*time.Millisecond)); err != nil || time.Now().After(end) {
			return err == nil, err
		}
	}
}

// closeGrace is how long the disks of a QEMU that has exited may still appear to be open.
const closeGrace = 3 * time.Second
