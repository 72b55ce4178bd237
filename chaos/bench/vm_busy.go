// This file measures the live migration of a guest that dirties its memory faster than the network
// carries it.

package bench

import (
	"context"
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"

	"github.com/cairnstore/cairn/chaos/rig/guest"
)

// gigabit is the rate of the link between the hosts, in bytes per second.
const gigabit = 1e9 / 8

// busyPauses migrates the guest from host to host while all traffic of the cluster shares 1 Gbit/s.
func busyPauses(ctx context.Context, l *vmLab) error {
	if _, err := l.startSector(ctx, "m", guest.Busy, guest.BusyFilled); err != nil {
		return err
	}
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return err
	}
	const burst = 1 << 20
	link := &netlink.Tbf{LinkIndex: lo.Attrs().Index, Handle: netlink.MakeHandle(1, 0), Parent: netlink.HANDLE_ROOT,
		Rate: gigabit, Buffer: netlink.Xmittime(gigabit, burst), Limit: burst + gigabit/20} // a queue of 50 ms
	if err := netlink.QdiscAdd(link); err != nil {
		return fmt.Errorf("cannot limit the network to 1 Gbit/s: %w", err)
	}
	err = l.each(ctx, func(ctx context.Context, _ int) (float64, error) {
		var w struct {
			Live    bool    `json:"live"`
			Seconds float64 `json:"seconds"`
			StillMs float64 `json:"stillMs"`
			Sent    uint64  `json:"sentBytes"`
		}
		if err := l.QueryWithin(ctx, vmWait, &w, "vm", "migrate", "m"); err != nil {
			return 0, err
		}
		l.cfg.talk("sent %d MiB in %.1f s", w.Sent>>20, w.Seconds)
		if !w.Live || w.StillMs <= 0 || w.Sent < 3*guest.BusyBytes {
			return 0, fmt.Errorf("the migration was not live, its downtime is unknown, or the guest was not busy: %+v", w)
		}
		return w.StillMs / 1000, nil
	})
	return errors.Join(err, netlink.QdiscDel(link))
}
