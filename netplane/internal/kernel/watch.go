package kernel

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/vishvananda/netlink/nl"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/netplane"
)

// watch turns netlink notifications into wake-ups of the reconciler. Notifications carry too little
// information to act on and can be lost, so each wake-up makes the reconciler read the whole state.
type watch struct {
	kick   chan struct{} // capacity 1: any number of notifications coalesce into one wake-up
	socket *nl.NetlinkSocket
	routes atomic.Pointer[map[netip.Prefix]bool]
	closed atomic.Bool
	ended  sync.WaitGroup
	failed error // why reading stopped; valid once ended is done
}

// watchBuffer is large enough for a burst of notifications, such as every link going down at once.
// An overflow counts as a notification.
const watchBuffer = 1 << 20

func startWatch(ns namespace) (*watch, error) {
	var socket *nl.NetlinkSocket
	err := ns.in(func() (err error) {
		socket, err = nl.SubscribeAt(netns.None(), netns.None(), unix.NETLINK_ROUTE, unix.RTNLGRP_LINK,
			unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("watch the kernel's network: %w", err)
	}
	if err := socket.SetReceiveBufferSize(watchBuffer, false); err != nil {
		socket.Close()
		return nil, fmt.Errorf("enlarge the watch's buffer: %w", err)
	}
	w := &watch{kick: make(chan struct{}, 1), socket: socket}
	w.setRoutes(nil)
	w.ended.Go(w.read)
	return w, nil
}

// setRoutes sets the destinations to watch. Notifications about other routes are irrelevant, and
// frequent on a host with a full routing table.
func (w *watch) setRoutes(routes []netplane.Route) {
	set := map[netip.Prefix]bool{}
	for _, r := range routes {
		set[r.To] = true
	}
	w.routes.Store(&set)
}

func (w *watch) close() error {
	w.closed.Store(true)
	w.socket.Close()
	w.ended.Wait()
	return w.failed
}

// read runs until the socket is closed. Any other error except an overflow also stops it, after
// which only the periodic audit detects changes.
func (w *watch) read() {
	for {
		msgs, _, err := w.socket.Receive()
		switch {
		case err != nil && w.closed.Load():
			return
		case errors.Is(err, unix.ENOBUFS), errors.Is(err, unix.EINTR):
			w.poke()
			continue
		case err != nil:
			w.failed = fmt.Errorf("watch the kernel's network: %w", err)
			return
		}
		if slices.ContainsFunc(msgs, w.matters) {
			w.poke()
		}
	}
}

func (w *watch) poke() {
	select {
	case w.kick <- struct{}{}:
	default: // a wake-up is already pending
	}
}

// matters returns false for notifications about unrelated routes.
func (w *watch) matters(m syscall.NetlinkMessage) bool {
	if m.Header.Type != unix.RTM_NEWROUTE && m.Header.Type != unix.RTM_DELROUTE {
		return true
	}
	if len(m.Data) < unix.SizeofRtMsg {
		return false
	}
	msg := nl.DeserializeRtMsg(m.Data)
	if msg.Table != unix.RT_TABLE_MAIN {
		return false
	}
	if msg.Protocol == netplane.Protocol {
		return true
	}
	attrs, err := nl.ParseRouteAttr(m.Data[msg.Len():])
	if err != nil {
		return true // an extra pass is better than a missed change
	}
	for _, a := range attrs {
		if a.Attr.Type == unix.RTA_DST {
			dst, ok := netip.AddrFromSlice(a.Value)
			return ok && (*w.routes.Load())[netip.PrefixFrom(dst, int(msg.Dst_len))]
		}
	}
	return false
}
