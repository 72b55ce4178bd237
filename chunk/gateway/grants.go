package gateway

import (
	"slices"
	"sync"

	"github.com/cairnstore/cairn/proto/pb"
)

// Other hosts' stores serve this gateway what metadata has granted (netplane/keyring): a
// volume in its epoch, and what the volume reads through. Grants come with the attach. A
// volume that was attached before the cluster had keys asks for them with its lease, and
// so does one whose signer is about to go.

// granted is what a volume shows when it connects.
type granted struct {
	mu      sync.Mutex // guards all fields
	write   *pb.Grant
	reads   []*pb.Grant
	through bool // it reads through others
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

// mayWrite takes a grant over; nil: there is none.
func (x *granted) mayWrite(g *pb.Grant) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if g != nil {
		x.write = g
	}
}

// mayRead takes over what an answer grants that names what is read through.
func (x *granted) mayRead(rep *pb.QueryReply) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.through = len(rep.GetOrigins()) > 0; len(rep.GetGrants()) > 0 {
		x.reads = rep.Grants
	}
}

// lacks reports whether a volume needs grants: with its lease, and of what it reads.
func (v *Volume) lacks() (write, reads bool) {
	keys := v.g.cfg.Keys
	if !keys.Listed() {
		return false, false
	}
	v.grants.mu.Lock()
	defer v.grants.mu.Unlock()
	return v.snapshot == "" && (v.grants.write == nil || keys.Fades(v.grants.write)),
		(v.snapshot != "" || v.grants.through) && (len(v.grants.reads) == 0 || slices.ContainsFunc(v.grants.reads, keys.Fades))
}

// regrant asks for grants of what volumes read through, beside the renewals: one after the
// other, as it happens once in a key's life.
func (g *Gateway) regrant(vs []*Volume) {
	vs = slices.DeleteFunc(vs, func(v *Volume) bool { _, reads := v.lacks(); return !reads })
	if len(vs) == 0 || !g.regranting.CompareAndSwap(false, true) {
		return
	}
	g.wg.Go(func() {
		defer g.regranting.Store(false)
		for _, v := range vs {
			if err := v.lookAgain(g.ctx, nil); err != nil && g.ctx.Err() == nil {
				g.log.Warn("what a volume reads through is not granted anew", "volume", v.name, "err", err)
			} else if g.views.grants(v.name) != nil {
				g.keepView(v.name, v)
			}
		}
	})
}
