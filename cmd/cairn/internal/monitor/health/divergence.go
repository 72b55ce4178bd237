// This file reports metadata nodes whose states differ.

package health

import (
	"fmt"
	"slices"
)

// divergenceHealth names the nodes whose state is not the majority's. If there is no majority, it
// names two nodes that differ.
func divergenceHealth(w *Cluster) (out []Finding) {
	var undecided []Finding
	last := map[uint64]MetaNode{}
	for _, m := range w.Meta {
		if index := w.divergedAt(m); index > 0 {
			out = append(out, diverged(m, index))
		}
		if !m.reportsState() {
			continue
		}
		if o, ok := last[m.Applied]; ok && o.StateHash != m.StateHash {
			undecided = []Finding{statesDiffer(o, m)}
		}
		last[m.Applied] = m
	}
	if len(out) == 0 {
		return undecided
	}
	return out
}

// Divergence describes metadata nodes whose states differ, or returns "".
func (w *Cluster) Divergence() string {
	if found := divergenceHealth(w); len(found) > 0 {
		return found[0].What
	}
	return ""
}

func (m MetaNode) reportsState() bool { return m.State != "unreachable" && m.Applied > 0 }

// divergedAt returns a command after which a node and a majority of the voters differ, or 0. If no
// majority is at the node's index, the nodes' own last comparison decides.
func (w *Cluster) divergedAt(m MetaNode) uint64 {
	voters := slices.DeleteFunc(slices.Clone(w.Meta), func(n MetaNode) bool { return n.Role == "learner" })
	count := map[string]int{}
	for _, n := range voters {
		if !m.reportsState() || !n.reportsState() || n.Applied != m.Applied {
			continue
		}
		switch count[n.StateHash]++; {
		case count[n.StateHash] <= len(voters)/2:
		case n.StateHash == m.StateHash:
			return 0
		default:
			return m.Applied
		}
	}
	return m.DivergedAt
}

func diverged(m MetaNode, index uint64) Finding {
	f := Finding{Code: "meta-diverged", Severity: Critical,
		What:  fmt.Sprintf("metadata node %s has diverged: it and the majority have different states after command %d", m.Name, index),
		Means: "its version of cairn applied a command differently, or its memory or disk is faulty",
		Next:  "wait: it copies the majority's state automatically"}
	switch {
	case m.State == "unreachable":
		f.Next = "start it; it then copies the majority's state"
	case m.Detail != "":
		f.Means += "; " + m.Detail
	}
	return f
}

func statesDiffer(a, b MetaNode) Finding {
	return Finding{Code: "meta-states-differ", Severity: Critical,
		What:  fmt.Sprintf("metadata nodes %s and %s have different states after the same command %d", a.Name, b.Name, a.Applied),
		Means: "one of the two is wrong, and no majority shows which",
		Next: "start any metadata node that is down, so that a majority can decide; if all are up and this persists, plan an outage: stop all hosts and fencing agents, " +
			"save the leader's state with `cairn meta backup FILE`, and stop all metadata nodes; " +
			"on each metadata node, move its directory away and run " +
			"`cairn meta restore FILE --config CONFIG`; then start all daemons and run `cairn volume trust --all`"}
}
