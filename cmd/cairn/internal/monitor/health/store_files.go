// This file reports on what a store keeps in its host's directory.

package health

import (
	"fmt"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// IndexMove describes a store whose index release 1.2 has yet to move to its disk, or returns "". A later
// release would keep that store offline to rebuild the index. blocked selects the stores that lack space for it.
func (w *Cluster) IndexMove(blocked bool) string {
	for _, h := range w.Hosts {
		for _, s := range h.Stores {
			switch {
			case s.indexMove == "" || s.Retired || s.State == "down":
			case s.indexMoveBlocked:
				return fmt.Sprintf("store %.8s on host %s cannot move its index to its own disk: it %s", s.ID, h.Name, s.indexMove)
			case !blocked:
				return fmt.Sprintf("store %.8s on host %s is moving its index to its own disk (%s)", s.ID, h.Name, s.indexMove)
			}
		}
	}
	return ""
}

// storeFileHealth reports side files that cannot be written, and indexes that are moving out of them.
func storeFileHealth(w *Cluster) (out []Finding) {
	var moving []string
	for _, h := range w.Hosts {
		reported := false
		for _, s := range h.Stores {
			if s.State == "down" {
				continue
			}
			if s.sideFilesError != "" && !reported {
				reported = true
				out = append(out, Finding{Code: "host-directory-failing", Source: "hosts/" + h.Name, Severity: Warning, What: fmt.Sprintf("host %s cannot write to its directory: %s", h.Name, s.sideFilesError),
					Means: "stores that have their index on their own disk keep serving, but the host may fail to open a store or to start a VM",
					Next:  "check the kernel log and the free space on that machine, and repair the file system of the `dir` in host.toml"})
			}
			if s.indexMoveBlocked {
				out = append(out, Finding{Severity: Notice, What: fmt.Sprintf("store %.8s on host %s cannot move its index to its own disk: it %s%s", s.ID, h.Name, s.indexMove, s.on()),
					Means: "it keeps serving, with its index in the host's directory", Next: "free that space; the move then continues by itself"})
			} else if s.indexMove != "" {
				moving = append(moving, fmt.Sprintf("%.8s (%s)", s.ID, s.indexMove))
			}
		}
	}
	if len(moving) > 0 {
		out = append(out, Finding{Severity: Info, What: "stores are moving their indexes to their own disks: " + units.Some(moving), Means: "they keep serving", Next: "nothing"})
	}
	return out
}
