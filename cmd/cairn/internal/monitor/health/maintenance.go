package health

import (
	"net"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/netplane/link"
)

// Maintenance is announced for a host and covers its machine, which may also run a
// metadata node. The metadata does not link the two, so they are matched by address.

// inMaintenance reports whether a metadata node runs on the machine of a host that is in
// maintenance.
func (w *Cluster) inMaintenance(m MetaNode) bool { return w.hostOf(m).Away != "" }

// hostOf returns the host on a metadata node's machine, or the zero Host. Where several hosts share
// its address, as with `cairn up`, meta-N belongs to host-N.
func (w *Cluster) hostOf(m MetaNode) Host {
	var same []Host
	at := machinesOf(m.Addr)
	for _, h := range w.Hosts {
		if slices.ContainsFunc(machinesOf(h.Control+","+h.Data), func(name string) bool { return slices.Contains(at, name) }) {
			same = append(same, h)
		}
	}
	for _, h := range same {
		if len(same) == 1 || numberOf(h.Name) != "" && numberOf(h.Name) == numberOf(m.Name) {
			return h
		}
	}
	return Host{}
}

// machinesOf returns the host parts of a list of addresses.
func machinesOf(addrs string) (out []string) {
	for _, addr := range link.SplitAddrs(addrs) {
		if host, _, err := net.SplitHostPort(addr); err == nil {
			out = append(out, strings.ToLower(host))
		}
	}
	return out
}

// numberOf returns the digits at the end of a name.
func numberOf(name string) string { return name[len(strings.TrimRight(name, "0123456789")):] }
