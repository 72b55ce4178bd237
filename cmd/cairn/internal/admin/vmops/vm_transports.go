// This file shows the transports of a VM's disks.

package vmops

import (
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/meta/state"
)

// transportRows lists the disks that use vhost-user-blk, and those that will if they differ.
func (w VM) transportRows() [][]string {
	next := vhostUserDisks(w.Transports)
	now := next
	if len(w.TransportsInUse) > 0 {
		now = vhostUserDisks(w.TransportsInUse)
	}
	switch {
	case !slices.Equal(now, next):
		return [][]string{{"vhost-user disks", fmt.Sprintf("%v; from the next start: %v", now, next)}}
	case len(now) > 0:
		return [][]string{{"vhost-user disks", fmt.Sprint(now)}}
	}
	return nil
}

func vhostUserDisks(transports map[string]string) (volumes []string) {
	for volume, transport := range transports {
		if transport == state.TransportVhostUser {
			volumes = append(volumes, volume)
		}
	}
	slices.Sort(volumes)
	return volumes
}
