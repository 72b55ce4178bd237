// This file reports metadata nodes whose states differ.

package health

import "fmt"

// divergenceHealth names the nodes whose state is not the majority's. If there is no majority, it
// names two nodes that differ.
func divergenceHealth(w *Cluster) (out []Finding) {
	type stateAt struct {
		applied uint64
		hash    string
	}
	var majority stateAt
	var undecided []Finding
	count, last := map[stateAt]int{}, map[uint64]MetaNode{}
	for _, m := range w.Meta {
		if m.State == "unreachable" || m.Applied == 0 {
			continue
		}
		at := stateAt{m.Applied, m.StateHash}
		if count[at]++; count[at] > len(w.Meta)/2 {
			majority = at
		}
		if o, ok := last[m.Applied]; ok && o.StateHash != m.StateHash {
			undecided = []Finding{statesDiffer(o, m)}
		}
		last[m.Applied] = m
	}
	for _, m := range w.Meta {
		switch sameIndex := m.State != "unreachable" && m.Applied > 0 && m.Applied == majority.applied; {
		case sameIndex && m.StateHash != majority.hash:
			out = append(out, diverged(m, m.Applied))
		case !sameIndex && m.DivergedAt > 0:
			out = append(out, diverged(m, m.DivergedAt))
		}
	}
	if len(out) == 0 {
		return undecided
	}
	return out
}

func diverged(m MetaNode, index uint64) Finding {
	f := Finding{Severity: Critical,
		What:  fmt.Sprintf("metadata node %s has diverged: it and the majority have different states after command %d", m.Name, index),
		Means: "its version of cairn applied a command differently, or its memory or disk is faulty",
		Next:  "wait: it copies the majority's state automatically; if it runs an earlier release, install this version of cairn on its machine and restart it"}
	switch {
	case m.State == "unreachable":
		f.Means += "; earlier releases exit because of that"
		f.Next = "install this version of cairn on its machine and restart it; it then copies the majority's state"
	case m.Detail != "":
		f.Means += "; " + m.Detail
	}
	return f
}

func statesDiffer(a, b MetaNode) Finding {
	return Finding{Severity: Critical,
		What:  fmt.Sprintf("metadata nodes %s and %s have different states after the same command %d", a.Name, b.Name, a.Applied),
		Means: "one of the two is wrong, and no majority shows which",
		Next: "start any metadata node that is down, so that a majority can decide; if all are up and this persists, save the leader's state with " +
			"`cairn meta backup FILE`, and restore it on every node with `cairn meta restore FILE --config CONFIG`"}
}
