// This file groups daemons into machines, and decides whether a machine may restart.

package health

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Machine is a group of daemons that share an IP address or host name.
type Machine struct {
	Name  string // the first address of its host, or else of its metadata node, without the port
	Meta  []MetaNode
	Hosts []Host

	addrs []string
}

// Machines returns the cluster's machines, ordered by name.
func (w *Cluster) Machines() (out []Machine) {
	at := func(addrs, daemon string) *Machine {
		names := machinesOf(addrs)
		i := slices.IndexFunc(out, func(m Machine) bool {
			return slices.ContainsFunc(names, func(name string) bool { return slices.Contains(m.addrs, name) })
		})
		if i < 0 {
			i, out = len(out), append(out, Machine{Name: cmp.Or(cmp.Or(names...), daemon)})
		}
		out[i].addrs = append(out[i].addrs, names...)
		return &out[i]
	}
	for _, h := range w.Hosts {
		m := at(h.Control+","+h.Data, h.Name)
		m.Hosts = append(m.Hosts, h)
	}
	for _, n := range w.Meta {
		m := at(n.Addr, n.Name)
		m.Meta = append(m.Meta, n)
	}
	slices.SortFunc(out, func(a, b Machine) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

// Daemon is a metadata node or a host.
type Daemon struct {
	Name     string
	Version  string // empty if it does not respond
	Responds bool
}

// Daemons lists the machine's metadata nodes and hosts.
func (m Machine) Daemons() (out []Daemon) {
	for _, n := range m.Meta {
		out = append(out, Daemon{n.Name, n.Version, n.State != "unreachable"})
	}
	for _, h := range m.Hosts {
		out = append(out, Daemon{h.Name, h.Version, h.Answers})
	}
	return out
}

// String returns the machine's name and those of its daemons.
func (m Machine) String() string {
	var names []string
	for _, d := range m.Daemons() {
		names = append(names, d.Name)
	}
	return fmt.Sprintf("%s (%s)", m.Name, strings.Join(names, ", "))
}

// Leads reports whether the metadata leader runs on the machine.
func (m Machine) Leads() bool {
	return slices.ContainsFunc(m.Meta, func(n MetaNode) bool { return n.Leader })
}

// HasHost reports whether the named host runs on the machine.
func (m Machine) HasHost(name string) bool {
	return slices.ContainsFunc(m.Hosts, func(h Host) bool { return h.Name == name })
}

// MachineOf returns a host and the metadata nodes that are known to share its machine.
func (w *Cluster) MachineOf(host string) Machine {
	return Machine{Hosts: slices.DeleteFunc(slices.Clone(w.Hosts), func(h Host) bool { return h.Name != host }),
		Meta: slices.DeleteFunc(slices.Clone(w.Meta), func(n MetaNode) bool { return w.hostOf(n).Name != host })}
}

// RestartLoses says why a restart of the machine may lose data, or returns "".
func (m Machine) RestartLoses() string {
	w := &Cluster{Hosts: m.Hosts, Meta: m.Meta}
	for _, f := range slices.Concat(retryHealth(w), metaNodeHealth(w)) {
		if f.Code == "store-file-gone" || f.Code == "meta-files-gone" {
			return "a restart may lose data, because " + f.What
		}
	}
	return ""
}

// Applied returns the index of the last command that any metadata node has applied.
func (w *Cluster) Applied() (index uint64) {
	for _, n := range w.Meta {
		index = max(index, n.Applied)
	}
	return index
}

// Behind says why the cluster cannot rely on a machine yet, or returns "". Its metadata node must
// have applied the command with the given index.
func (w *Cluster) Behind(m Machine, applied uint64) string {
	for _, d := range m.Daemons() {
		if !d.Responds {
			return d.Name + " does not respond"
		}
	}
	for _, n := range m.Meta {
		if n.Applied < applied || !n.Leader && n.State != "follower" {
			return n.Name + " has not caught up with the metadata leader"
		}
		if w.divergedAt(n) > 0 {
			return n.Name + " has diverged from the other metadata nodes"
		}
	}
	works := map[string]bool{} // a retired store that works is resynced too, and volumes may depend on it
	for _, h := range m.Hosts {
		for _, s := range h.Stores {
			if works[s.ID] = s.works(); !s.Retired && !works[s.ID] {
				return fmt.Sprintf("store %.8s on %s is not in service: %s", s.ID, h.Name, s.State)
			}
		}
	}
	for _, v := range w.Volumes {
		for _, r := range v.Members {
			if !r.InSync && works[r.Store] {
				return fmt.Sprintf("replicas on %s are out of sync", r.Host)
			}
		}
	}
	return ""
}

func countVoters(nodes []MetaNode) (n int) {
	for _, node := range nodes {
		if node.Role == "voter" || node.Role == "" { // only the leader knows the role of an unreachable node
			n++
		}
	}
	return n
}
