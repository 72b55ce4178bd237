package gateway

import (
	"cmp"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/proto/pb"
)

// This file keeps the grants of attached volumes. Other hosts' stores serve this gateway only what
// metadata has granted (netplane/keyring): a volume in its epoch, and the origins that it reads
// through. Grants arrive with the attach. A volume requests new ones with its lease if it was
// attached before the cluster enabled authentication, or if their signing key is about to be
// retired.

// granted holds the grants that a volume presents when it connects to a store.
type granted struct {
	mu      sync.Mutex // guards all fields
	write   *pb.Grant
	reads   []*pb.Grant
	view    bool // the grants are those of a snapshot's view
	through bool // the volume has origins
}

func (x *granted) all() []*pb.Grant {
	x.mu.Lock()
	defer x.mu.Unlock()
	out := slices.Clone(x.reads)
	if x.write != nil {
		out = append(out, x.write)
	}
	return out
}

// mayWrite stores the write grant g, unless it is nil.
func (x *granted) mayWrite(g *pb.Grant) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if g != nil {
		x.write = g
	}
}

// mayRead stores the read grants from a query reply that lists the volume's origins. It keeps only
// those that are needed, because a store refuses the connection if one grant is no longer valid, and
// a handshake has room for few.
func (x *granted) mayRead(rep *pb.QueryReply) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.through = len(rep.GetOrigins()) > 0
	switch {
	case !x.needsReads():
		x.reads = nil
	case len(rep.GetGrants()) > 0:
		x.reads = highestLayers(rep.Grants)
	}
}

// needsReads reports whether the volume reads layers that its write grant does not cover.
func (x *granted) needsReads() bool { return x.view || x.through }

// highestLayers returns one read grant for each volume: the one that includes the others.
func highestLayers(grants []*pb.Grant) []*pb.Grant {
	sorted := slices.SortedFunc(slices.Values(grants), func(a, b *pb.Grant) int {
		return cmp.Or(cmp.Compare(a.VolumeId, b.VolumeId), cmp.Compare(b.Layer, a.Layer))
	})
	return slices.CompactFunc(sorted, func(a, b *pb.Grant) bool { return a.VolumeId == b.VolumeId })
}

// lacks reports whether a volume needs a new write grant, which comes with its lease, and new read
// grants.
func (v *Volume) lacks() (write, reads bool) {
	keys := v.g.cfg.Keys
	if !keys.Listed() {
		return false, false
	}
	v.grants.mu.Lock()
	defer v.grants.mu.Unlock()
	return !v.grants.view && (v.grants.write == nil || keys.Fades(v.grants.write)),
		v.grants.needsReads() && (len(v.grants.reads) == 0 || slices.ContainsFunc(v.grants.reads, keys.Fades))
}

// regrant refreshes the read grants of volumes in the background. It handles one volume at a time,
// since this is needed only once in the life of a signing key.
func (g *Gateway) regrant(vs []*Volume) {
	vs = slices.DeleteFunc(vs, func(v *Volume) bool { _, reads := v.lacks(); return !reads })
	if len(vs) == 0 || !g.regranting.CompareAndSwap(false, true) {
		return
	}
	g.wg.Go(func() {
		defer g.regranting.Store(false)
		for _, v := range vs {
			if err := v.reload(g.ctx, nil); err != nil && g.ctx.Err() == nil {
				g.log.Warn("cannot refresh the read grants for a volume's parents", "volume", v.name, "err", err)
			} else {
				g.keepGrants(v)
			}
		}
	})
}
