package state

import (
	"net/netip"
	"strconv"
	"strings"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A NIC's inbound firewall rules are stored in pb.NIC.Allow, in the form that users write. A host that
// cannot parse a rule does not start the VM.
const (
	allowMax = 32 // rules per NIC

	// AllowNothing blocks all inbound connections, so the guest receives only replies. It must be
	// the only rule.
	AllowNothing = "none"

	sourceMark = "@" // precedes the source addresses of a rule
)

// AllowRule is a parsed firewall rule.
type AllowRule struct {
	Protocol    string       // tcp, udp, icmp or any
	First, Last uint16       // ports of tcp and udp
	From        netip.Prefix // the zero Prefix: any source
}

// ParseAllow parses a firewall rule such as icmp, udp:5000-5100, tcp:22@10.0.0.0/8 or any@10.0.0.7.
func ParseAllow(text string) (r AllowRule, err error) {
	what, source, hasSource := strings.Cut(text, sourceMark)
	if hasSource {
		if r.From, err = parseSource(source); err != nil {
			return r, status.Errorf(status.Invalid, "invalid firewall rule %q: %w", text, err)
		}
	}
	protocol, ports, hasPorts := strings.Cut(what, ":")
	if r.Protocol = protocol; !hasPorts && (protocol == "icmp" || protocol == "any" && hasSource) {
		return r, nil
	}
	from, to, span := strings.Cut(ports, "-")
	if !span {
		to = from
	}
	f, ferr := strconv.ParseUint(from, 10, 16)
	l, lerr := strconv.ParseUint(to, 10, 16)
	if protocol != "tcp" && protocol != "udp" || ferr != nil || lerr != nil || f == 0 || l < f {
		return r, errBadRule(text)
	}
	r.First, r.Last = uint16(f), uint16(l)
	return r, nil
}

func errBadRule(text string) error {
	return status.Errorf(status.Invalid, "invalid firewall rule %q: use tcp:PORT, udp:PORT-PORT or icmp, each with an optional @SUBNET, or any@SUBNET, or none", text)
}

func parseSource(text string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(text)
	if a, aerr := netip.ParseAddr(text); aerr == nil && a.Zone() == "" {
		p, err = a.Prefix(a.BitLen())
	}
	switch {
	case err != nil || p.Addr().Is4In6():
		return p, status.Errorf(status.Invalid, "the source must be an address or a subnet, such as 10.0.0.0/8")
	case p != p.Masked():
		return p, status.Errorf(status.Invalid, "write %s for the subnet, or %s for one address", p.Masked(), p.Addr())
	}
	return p, nil
}

// keptRulesFormat is the state version from which a rollback opens no NIC.
const keptRulesFormat = 9

// keepRules gives the NICs of a restored definition that have no rules those that they have now.
func (a *apply) keepRules(now, restored *pb.VM) {
	for _, n := range restored.Nics {
		if len(n.Allow) == 0 && n.Bridge != UserMode && FormatOf(a.kv) >= keptRulesFormat {
			n.Allow = nicNamed(now, n.Name).GetAllow()
		}
	}
}

func hasSource(rule string) bool { return strings.Contains(rule, sourceMark) }

// checkAllow rejects firewall rules that a host could not enforce.
func (a *apply) checkAllow(n *pb.NIC) error {
	switch {
	case len(n.Allow) > 0 && n.Bridge == UserMode:
		return status.Errorf(status.Invalid, "a NAT interface cannot have firewall rules: only its forwarded ports reach the guest")
	case len(n.Allow) > allowMax:
		return status.Errorf(status.TooBig, "too many firewall rules: %d (the limit is %d)", len(n.Allow), allowMax)
	case len(n.Allow) == 1 && n.Allow[0] == AllowNothing:
		return nil
	}
	for _, text := range n.Allow {
		if hasSource(text) && FormatOf(a.kv) < NICSettingsFormat {
			return errBadRule(text)
		}
		if _, err := ParseAllow(text); err != nil {
			return err
		}
	}
	return nil
}
