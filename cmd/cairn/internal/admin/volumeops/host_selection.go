// This file chooses the host on which to attach a volume.

package volumeops

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/netplane/resolve"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// resolveWait is the timeout for resolving the hosts' names.
const resolveWait = time.Second

// LocalHosts returns the hosts that run on this machine. An attachment can be used only by programs
// on its host's machine.
func LocalHosts(ctx context.Context, hosts []*pb.HostState) (here []string) {
	mine := map[netip.Addr]bool{}
	addrs, _ := net.InterfaceAddrs() // on failure, only loopback addresses count as local
	for _, a := range addrs {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			mine[p.Addr().Unmap()] = true
		}
	}
	ctx, cancel := context.WithTimeout(ctx, resolveWait)
	defer cancel()
	for _, h := range hosts {
		if slices.ContainsFunc(link.SplitAddrs(h.Host.ControlAddr), func(addr string) bool {
			host, _, err := net.SplitHostPort(addr)
			if err != nil {
				return false
			}
			ips, _ := resolve.Host(ctx, host) // a name that does not resolve is not local
			return slices.ContainsFunc(ips, func(ip netip.Addr) bool { return ip.IsLoopback() || mine[ip.Unmap().WithZone("")] })
		}) {
			here = append(here, h.Host.Name)
		}
	}
	return here
}

// InService returns the sorted names of the hosts that are up and accept new work.
func InService(hosts []*pb.HostState) (names []string) {
	for _, h := range hosts {
		if h.Up && !state.TakesNothing(h.Host) {
			names = append(names, h.Host.Name)
		}
	}
	slices.Sort(names)
	return names
}

// Intersect returns the elements of a that are also in b.
func Intersect(a, b []string) []string {
	return slices.DeleteFunc(slices.Clone(a), func(name string) bool { return !slices.Contains(b, name) })
}

// HostFor picks the host for a volume. It prefers the current holder, unless that host is down and
// may be overruled; then a host on this machine; then a host with a replica.
func HostFor(v *pb.Volume, up, here []string, takeover bool) (string, error) {
	theirs := v.HolderHost != "" && !v.Maintenance && !v.Borrowed // otherwise any host may attach it
	if !IsDetached(v) && slices.Contains(up, v.HolderHost) || theirs && !takeover {
		return v.HolderHost, nil
	}
	for _, names := range [][]string{Intersect(up, here), up} {
		for _, m := range v.Members {
			if m.InSync && slices.Contains(names, m.Host) {
				return m.Host, nil
			}
		}
		if len(names) > 0 {
			return names[int(v.Id)%len(names)], nil
		}
	}
	return "", status.Errorf(status.Unavailable, "no host is up: check them with `cairn host ls`")
}

// WithKeys narrows up to the hosts that have the volume's encryption keys and those in more. The
// volume's holder always stays. If no host has the keys, all stay, so that the chosen host's error
// names the missing key.
func WithKeys(up []string, hosts []*pb.HostState, v *pb.Volume, more ...string) []string {
	need := slices.Concat([]string{v.WrappedBy}, v.OtherKeys, v.OriginKeys, more)
	var able []string
	for _, h := range hosts {
		lacks := slices.ContainsFunc(need, func(k string) bool {
			return k != "" && (h.Host.Wraps[k] == "" || slices.Contains(h.Host.WrongKeys, k))
		})
		if !lacks || h.Host.Name == v.HolderHost && !v.Maintenance {
			able = append(able, h.Host.Name)
		}
	}
	if able = Intersect(up, able); len(able) > 0 {
		return able
	}
	return up
}

// asSnapshot modifies v for choosing a host for a view of its snapshot: any host with the
// snapshot's keys can serve it.
func asSnapshot(v *pb.Volume, snapshot string) {
	v.HolderHost = ""
	for _, l := range v.Layers {
		if l.Name == snapshot && len(l.Keys) > 0 {
			v.WrappedBy, v.OtherKeys = l.Keys[0], l.Keys[1:]
		}
	}
}

// ChooseHost applies HostFor to the current state of the cluster. keys are needed in addition to
// the volume's own.
func (s VolumeService) ChooseHost(ctx context.Context, v *pb.Volume, takeover bool, keys ...string) (string, error) {
	if s.Meta.ForTenant() {
		return s.Meta.PlaceVolume(ctx, v.Name)
	}
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return "", err
	}
	here := []string{s.WorkerHost}
	if s.WorkerHost == "" {
		here = LocalHosts(ctx, hosts)
	}
	return HostFor(v, WithKeys(InService(hosts), hosts, v, keys...), here, takeover)
}

// Elsewhere returns a notice if an attachment on the host on cannot be used from this machine, with
// a remedy if there is one. Otherwise it returns "".
func (s VolumeService) Elsewhere(ctx context.Context, name, on string) (string, error) {
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return "", err
	}
	here := LocalHosts(ctx, hosts)
	if slices.Contains(here, on) {
		return "", nil
	}
	text := fmt.Sprintf("%s is attached on host %s and can be used only on that machine", name, on)
	if near := Intersect(here, InService(hosts)); len(near) > 0 && !s.Meta.ForTenant() {
		text += fmt.Sprintf("; move it to this machine with `cairn volume attach %s --host %s --hand-over`", name, near[0])
	}
	return text, nil
}
