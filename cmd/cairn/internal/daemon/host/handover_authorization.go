package host

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chunk/gateway"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// Another host may read a volume through this one, and request its handover, only if a user has
// asked for that on the other host. The metadata leader remembers such requests for a limited time.
// An armed attachment lasts longer, so this host caches the authorization for as long as it holds
// the volume.

// checkHandover refuses a host that calls without such a request from a user.
func (c *control) checkHandover(ctx context.Context, volume, host string) error {
	if !keyring.Caller(ctx).Is("host") || c.h.keys.Trust().GetMode() != keyring.Require {
		return nil
	}
	key := volume + "\x00" + host
	if _, known := c.h.authorizedHandovers.Load(key); known {
		return nil
	}
	_, err := c.h.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Give{Give: &pb.GiveVolume{Volume: volume, Host: host}}})
	if err == nil {
		c.h.authorizedHandovers.Store(key, true)
	}
	return err
}

// handoverTargets returns the hosts whose authorization for a volume is cached.
func (h *Host) handoverTargets(volume string) (hosts []string) {
	for key := range h.authorizedHandovers.Range {
		if host, ok := strings.CutPrefix(key.(string), volume+"\x00"); ok {
			hosts = append(hosts, host)
		}
	}
	return hosts
}

// forgetHandovers drops the cached authorizations of a volume that has left this host.
func (h *Host) forgetHandovers(volume string) {
	for _, host := range h.handoverTargets(volume) {
		h.authorizedHandovers.Delete(volume + "\x00" + host)
	}
}

// targetWait bounds the question to a host whether a volume is still armed there.
const targetWait = 5 * time.Second

// passToArmedHost hands a volume that is to be detached over to the host where it is armed, and
// reports whether it did. A migration's source is detached even if the guest has not yet used its
// disk on the target. The cached authorization ends with that, and the leader's may have ended before.
func (h *Host) passToArmedHost(ctx context.Context, volume string) (bool, error) {
	for _, host := range h.handoverTargets(volume) {
		asking, cancel := context.WithTimeout(ctx, targetWait)
		st, err := metaclient.OnHost(asking, h.meta, host, pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
		cancel()
		if err == nil && slices.Contains(st.Armed, volume) {
			to := gateway.Target{Host: host, Session: st.Session}
			err := retryWhileBusy(ctx, func() error { return h.gw.HandOver(ctx, []string{volume}, to) })
			if err != nil {
				if v, again := h.meta.Volume(ctx, volume); again == nil && v.HolderHost == host {
					return true, nil // the target's first write has fetched it
				}
			}
			return true, err
		}
	}
	return false, nil
}
