// This file puts the leader's verdicts on repairs into words. No finding promises a rebuild by itself.

package health

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
)

// Obstacle says why replicas cannot be copied, and what helps. It returns "" if they can.
func Obstacle(verdict pb.VolumeHealth_Repair) string {
	switch verdict {
	case pb.VolumeHealth_NO_WRITER:
		return "nothing is copied while a volume is closed, or its host does not serve it"
	case pb.VolumeHealth_NO_ROOM:
		return "the stores that could take them are full, so add a store or free space"
	case pb.VolumeHealth_NO_DOMAIN:
		return "too few other hosts are in service to rebuild them, so add one in another failure domain"
	case pb.VolumeHealth_NO_SOURCE:
		return "some chunks have no reachable in-sync replica to copy"
	}
	return ""
}

// outlook says what becomes of a volume's replicas that stay offline, or returns "".
func (v *Volume) outlook() string {
	switch verdict := v.assessed.GetRepair(); verdict {
	case pb.VolumeHealth_UNREPORTED, pb.VolumeHealth_NOT_NEEDED, pb.VolumeHealth_RESYNC:
		return ""
	case pb.VolumeHealth_REBUILD:
		if v.assessed.GetCause() == pb.VolumeHealth_UNSERVED && v.attachment == nil {
			return "they are being rebuilt on other stores, unless the volume's host still runs without reaching the metadata nodes"
		}
		return "they are being rebuilt on other stores"
	case pb.VolumeHealth_AFTER_MAINTENANCE:
		return "replicas that stay offline are rebuilt on other stores after the maintenance window"
	case pb.VolumeHealth_SCHEDULED:
		return fmt.Sprintf("replicas that stay offline are rebuilt on other stores after replace_after (%v)", time.Duration(v.assessed.ReplaceAfterMs)*time.Millisecond)
	default:
		return "they cannot be rebuilt elsewhere: " + Obstacle(verdict)
	}
}

// diskOutlook is the outlook for a failed disk, whose replacement needs no further host.
func (v *Volume) diskOutlook() string {
	if v.assessed.GetRepair() == pb.VolumeHealth_NO_DOMAIN {
		return "without a new disk, the replicas cannot be rebuilt until a host in another failure domain is in service"
	}
	return v.outlook()
}

// outlooks groups the volumes with certain replicas by what describe says about them. Each group is a
// clause that begins with "; ", and names its volumes unless it has them all.
func (w *Cluster) outlooks(concerned func(Member) bool, describe func(*Volume) string) string {
	var order []string
	names := map[string][]string{}
	for i := range w.Volumes {
		if v := &w.Volumes[i]; slices.ContainsFunc(v.Members, concerned) {
			text := describe(v)
			if names[text] == nil && text != "" {
				order = append(order, text)
			}
			names[text] = append(names[text], v.Name)
		}
	}
	var out strings.Builder
	for _, text := range order {
		if out.WriteString("; "); len(names) > 1 {
			out.WriteString("for " + units.Some(names[text]) + ", ")
		}
		out.WriteString(text)
	}
	return out.String()
}

// drainObstacle says why a volume's replicas do not leave a drained store, or returns "".
func (v *Volume) drainObstacle() string {
	if why := Obstacle(v.assessed.GetRepair()); why != "" {
		return "the drain waits: " + why
	}
	return ""
}

// deletedOn names the deleted volumes that have certain replicas.
func (w *Cluster) deletedOn(concerned func(Member) bool) (names []string) {
	for _, v := range w.Deleted {
		if slices.ContainsFunc(v.Members, concerned) {
			names = append(names, v.Name+" (deleted)")
		}
	}
	return names
}

// Draining reports whether a host or store is being emptied.
func (w *Cluster) Draining() bool {
	return slices.ContainsFunc(w.Hosts, func(h Host) bool {
		return h.Drained || slices.ContainsFunc(h.Stores, func(s Store) bool { return s.Retired })
	})
}
