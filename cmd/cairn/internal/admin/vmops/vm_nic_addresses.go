// This file checks the addresses that a user asks for on a NIC.

package vmops

import (
	"context"
	"net/netip"
	"strings"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// checkHostAddrs refuses the network and the broadcast address of an IPv4 subnet as new addresses of n.
// The state machine accepts them, as earlier releases do, and checks the syntax.
func (s VMService) checkHostAddrs(ctx context.Context, n *pb.NIC, addrs []string) error {
	if len(addrs) == 0 {
		return nil
	}
	networks, err := Networks(s.Session).List(ctx)
	if err != nil {
		return err
	}
	for _, text := range addrs {
		bare, _, _ := strings.Cut(text, "/")
		addr, err := netip.ParseAddr(bare)
		if err != nil || !addr.Is4() {
			continue
		}
		subnet, _ := netip.ParsePrefix(text) // a bare address has only its network's
		for _, network := range networks {
			for _, each := range network.Subnets {
				if p, err := netip.ParsePrefix(each); err == nil && network.Bridge == n.Bridge && network.Vlan == n.Vlan && p.Contains(addr) {
					subnet = p
				}
			}
		}
		switch subnet = subnet.Masked(); {
		case !subnet.IsValid() || subnet.Bits() >= 31: // a /31 or /32 has neither
		case addr == subnet.Addr():
			return status.Errorf(status.Invalid, "%s is the network address of subnet %s: choose another address", addr, subnet)
		case !subnet.Contains(addr.Next()):
			return status.Errorf(status.Invalid, "%s is the broadcast address of subnet %s: choose another address", addr, subnet)
		}
	}
	return nil
}
