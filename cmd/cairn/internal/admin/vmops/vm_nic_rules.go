// This file keeps a NIC's firewall rules unless the user asks to remove them.

package vmops

import (
	"slices"
	"strings"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// allowAll is the rule with which a user opens a NIC. It is stored as no rule.
const allowAll = "all"

func opensNIC(rules []string) bool { return slices.Equal(rules, []string{allowAll}) }

// setRules replaces a NIC's rules. An empty list, as from an unset variable, removes none.
func setRules(n *pb.NIC, rules []string) error {
	switch {
	case opensNIC(rules):
		rules = nil
	case len(rules) == 0 && len(n.Allow) > 0:
		return status.Errorf(status.Invalid, "an empty list of rules would open %s to all inbound traffic: use --allow %s for that, or --allow %s to block everything",
			n.Name, allowAll, state.AllowNothing)
	}
	n.Allow = rules
	return nil
}

// InheritRules gives each NIC that replaces one of the originals that one's rules, unless it has its own.
// NAT has none, and admits only forwarded ports.
func (s VMService) InheritRules(nics, originals []*pb.NIC) {
	for i, n := range nics[:min(len(nics), len(originals))] {
		if was := originals[i]; len(n.Allow) == 0 && len(was.Allow) > 0 && n.Bridge != state.UserMode {
			n.Allow = was.Allow
			s.Say("the NIC in place of %s keeps its firewall rules (%s); the option allow=%s removes them", was.Name, strings.Join(was.Allow, " "), allowAll)
		}
	}
}

// reportKeptRules names the NICs that have kept their rules in a rollback to snap.
func (s VMService) reportKeptRules(snap, vm *pb.VM) {
	for _, n := range vm.GetNics() {
		if len(n.Allow) > 0 && slices.ContainsFunc(snap.Nics, func(was *pb.NIC) bool { return was.Name == n.Name && len(was.Allow) == 0 }) {
			s.Say("%s keeps its firewall rules, although the snapshot has none: `cairn vm nic set %s %[1]s --allow %[3]s` removes them", n.Name, vm.Name, allowAll)
		}
	}
}
