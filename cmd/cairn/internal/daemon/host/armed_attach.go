// An armed attachment supports live migration by an external manager (libvirt, Proxmox VE), which
// does not announce the switch-over. The target host exports the volume and reads through the
// current holder; the first write on the target triggers the handover.

package host

import (
	"context"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/gateway"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	// armedQuiet is how long the source VM must have been idle when the target writes. A source
	// that keeps writing keeps its volume.
	armedQuiet = 50 * time.Millisecond
	// armedWait is the timeout for that idle period, and armedRetry the polling interval.
	armedWait  = time.Second
	armedRetry = 10 * time.Millisecond
	// armedBusyWait is how long a handover waits for another one, which flushes the volume first.
	armedBusyWait = 30 * time.Second
)

// arm exports a volume on this host before its handover. If no other host holds the volume, arm
// simply attaches it.
func (h *Host) arm(ctx context.Context, name string) *pb.AttachVolumeReply {
	v, err := h.meta.Volume(ctx, name)
	if err == nil && (v.HolderSession == "" || v.HolderHost == h.cfg.Name || v.Borrowed || v.Maintenance) {
		if _, err = h.attach(ctx, name, false); err == nil {
			return &pb.AttachVolumeReply{Uri: h.uri(name)}
		}
	}
	if err != nil {
		return &pb.AttachVolumeReply{Status: uint32(status.Of(err)), Detail: err.Error()}
	}
	read := h.readThrough(name, v.HolderHost, true)
	if err := read(ctx, 0, make([]byte, ids.BlockSize)); status.Of(err) == status.Permission { // this read also makes the holder cache the authorization
		return &pb.AttachVolumeReply{Status: uint32(status.Of(err)), Detail: err.Error()}
	}
	a := armedVolume{Holder: v.HolderHost, SizeBytes: v.SizeBytes}
	if err := h.armed.record(name, &a); err != nil {
		return &pb.AttachVolumeReply{Status: uint32(status.Of(err)), Detail: err.Error()}
	}
	h.serveArmed(name, a)
	h.log.Info("volume armed", "volume", name, "held by", v.HolderHost)
	return &pb.AttachVolumeReply{Uri: h.uri(name), Armed: true}
}

// serveArmed exports a volume that another host holds.
func (h *Host) serveArmed(name string, a armedVolume) {
	h.gw.Arm(name, a.SizeBytes, h.readThrough(name, a.Holder, true), func(ctx context.Context) error { return h.fetchArmed(ctx, name) }, func() {
		if err := h.armed.record(name, nil); err != nil {
			h.log.Warn("cannot record the end of an armed attachment; after a restart it may be armed again for a few minutes", "volume", name, "err", err)
		}
	})
}

// disarm ends a volume's armed attachment, if it has one, for a detach. done is false if the detach
// must go on: a volume stays armed for a moment after it has been handed over to this host.
func (h *Host) disarm(ctx context.Context, name string, force bool) (done bool, err error) {
	if !slices.Contains(h.gw.Armed(), name) {
		return false, nil
	}
	v, err := h.meta.Volume(ctx, name)
	if err != nil && status.Of(err) != status.NotFound {
		return true, err
	}
	if err != nil || v.HolderHost != h.cfg.Name || v.Borrowed || v.Maintenance {
		return h.gw.Disarm(name), nil
	}
	if _, err := h.gw.FetchArmed(ctx, name); err != nil && !force { // only a volume that has arrived can be detached
		return true, err
	}
	h.gw.Disarm(name)
	return false, nil
}

// fetchArmed takes an armed volume over from its current holder. A refusal fails the guest's write.
func (h *Host) fetchArmed(ctx context.Context, name string) error {
	return retryWhileBusy(ctx, func() error {
		if err := h.askForArmed(ctx, name); err != nil {
			return err
		}
		_, err := h.attach(ctx, name, false)
		if status.Of(err) == status.Held { // the holder's detach has not reached the metadata yet
			return status.Errorf(status.Conflict, "%s", status.Plain(err))
		}
		return err
	})
}

// askForArmed asks an armed volume's holder to hand it over, and returns nil if an attach is worth trying.
func (h *Host) askForArmed(ctx context.Context, name string) error {
	v, err := h.meta.Volume(ctx, name)
	if err != nil || v.HolderSession == "" || v.HolderHost == h.cfg.Name {
		return err
	}
	err = metaclient.TellHost(ctx, h.meta, v.HolderHost, pb.HostControlClient.HandOverVolume,
		&pb.HandOverVolumeRequest{Volume: name, Host: h.cfg.Name, Session: h.gw.Session(), Armed: true})
	// NotFound: it was detached meanwhile. Unavailable: its detach is under way, or the holder is down.
	if k := status.Of(err); k == status.OK || k == status.NotFound || k == status.Unavailable {
		return nil
	}
	if now, again := h.meta.Volume(ctx, name); again == nil && (now.HolderSession == "" || now.HolderHost == h.cfg.Name) {
		return nil // the holder refused because it had just given it up
	}
	return err
}

// retryWhileBusy repeats a handover that meets another one, or a detach. At the end of a migration, the
// source's detach and the target's first write both start one.
func retryWhileBusy(ctx context.Context, handOver func() error) error {
	for end := time.Now().Add(armedBusyWait); ; {
		err := handOver()
		if k := status.Of(err); k != status.Conflict && k != status.Unknown || time.Now().After(end) || linux.Sleep(ctx, armedRetry) != nil {
			return err
		}
	}
}

// giveArmed hands a volume over to the host where it is armed, unless its local client is still
// active.
func (h *Host) giveArmed(ctx context.Context, volume string, to gateway.Target) error {
	for end := time.Now().Add(armedWait); h.nbd.Quiet(volume) < armedQuiet; {
		if time.Now().After(end) {
			return status.Errorf(status.Held, "volume %s received a write on host %s, where it is armed, but is still in use on host %s: a disk "+
				"can be used on only one host at a time", volume, to.Host, h.cfg.Name)
		}
		if err := linux.Sleep(ctx, armedRetry); err != nil {
			return err
		}
	}
	return h.gw.HandOver(ctx, []string{volume}, to)
}
