package health

import (
	"fmt"
	"slices"
	"time"
)

// recentMetaBackup is the age up to which an automatic metadata backup counts. Nodes make one every hour.
const recentMetaBackup = 3 * time.Hour

// metaBackupHealth reports the metadata nodes that fail to make their automatic backups. A node
// reports nothing while none is due, as in a new cluster.
func metaBackupHealth(w *Cluster, now time.Time) (out []Finding) {
	const next = "free space on that disk, or repair it; the node retries automatically"
	covered := slices.ContainsFunc(w.Meta, func(m MetaNode) bool { return now.Sub(time.Unix(0, m.BackupUnixNs)).Abs() < recentMetaBackup })
	for _, m := range w.Meta {
		switch {
		case m.BackupProblem == "":
		case covered:
			out = append(out, Finding{Severity: Info, What: fmt.Sprintf("metadata node %s cannot make its automatic backup: %s", m.Name, m.BackupProblem),
				Means: "fewer machines have a recent backup of the metadata", Next: next})
		default:
			return []Finding{{Code: "meta-no-backup", Severity: Warning,
				What:  fmt.Sprintf("no metadata node has a recent automatic backup, and %s cannot make one: %s", m.Name, m.BackupProblem),
				Means: "if all metadata directories are lost, so are the volumes that no other metadata backup lists",
				Next:  next + "; meanwhile, run `cairn meta backup FILE`"}}
		}
	}
	return out
}
