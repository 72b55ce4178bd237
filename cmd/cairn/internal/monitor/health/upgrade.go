// This file reports an upgrade that has not been finished.

package health

import "fmt"

// StateVersion returns the state version that the cluster uses.
func (w *Cluster) StateVersion() (version uint32) {
	for _, n := range w.Meta {
		version = max(version, n.Uses)
	}
	return version
}

// upgradeHealth reports that the metadata nodes support a newer state version than they use.
// metaHealth reports it if only some do. Version 1 is that of a new cluster, and rises by itself.
func upgradeHealth(w *Cluster) []Finding {
	uses, knows := w.StateVersion(), uint32(0)
	for _, n := range w.Meta {
		if n.Knows > 0 && (knows == 0 || n.Knows < knows) {
			knows = n.Knows
		}
	}
	if uses <= 1 || knows <= uses {
		return nil
	}
	return []Finding{{Severity: Notice, What: fmt.Sprintf("the upgrade is not finished: the cluster uses state version %d, and supports %d", uses, knows),
		Means: "new features are refused, and a downgrade to 1.2.0 is still possible",
		Next:  "run `cairn upgrade finish` to keep this release, or `cairn upgrade rollback` to undo a `cairn upgrade`"}}
}
