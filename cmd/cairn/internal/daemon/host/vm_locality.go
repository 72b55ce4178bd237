// This file reports how many of a VM's reads this host serves from its own stores.

package host

import "github.com/cairnstore/cairn/proto/pb"

// addLocality adds the recent reads of a VM's disks to its status.
func (h *Host) addLocality(rep *pb.VMReply) {
	for _, name := range h.vms.Volumes(rep.Name) {
		if v, err := h.gw.Volume(name); err == nil { // an arriving VM has not got its volumes yet
			r := v.RecentReads()
			rep.ReadBlocks, rep.LocalBlocks = rep.ReadBlocks+r.Blocks, rep.LocalBlocks+r.Local
		}
	}
}
