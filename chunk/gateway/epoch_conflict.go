// This file reattaches a volume with a higher epoch when a store refuses the epoch that metadata
// assigned.

package gateway

import (
	"context"
	"fmt"
	"sync"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// sealedEpochs records, by volume name, the epochs for which stores refused this gateway
// (chunk/volume/epoch_seal.go). The next attach requests a higher one. The record is harmless if
// the volume is already past that epoch, or the name now belongs to another volume.
type sealedEpochs struct {
	mu sync.Mutex // guards by
	by map[string]ids.Epoch
}

func (s *sealedEpochs) note(name string, above ids.Epoch) {
	if above == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.by == nil {
		s.by = map[string]ids.Epoch{}
	}
	s.by[name] = max(s.by[name], above)
}

func (s *sealedEpochs) above(name string) uint32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return uint32(s.by[name])
}

// Serve waits until a volume is serving, on behalf of loan l or, if l is nil, of the volume's
// keeper. If the volume ended because a store refused its epoch, Serve attaches it again, so the
// result may differ from v.
func (g *Gateway) Serve(ctx context.Context, v *Volume, l *Loan) (*Volume, error) {
	for {
		err := v.WaitServing(ctx)
		if err == nil && v.noneIntact.Load() { // the attach has erased the signs of the loss
			v.recordLostWrites()
			g.AwaitSaved()
		}
		if err == nil || !g.refusedOnly(ctx, v) {
			return v, err
		}
		again, err := g.take(ctx, &pb.Attach{Volume: v.name, Again: true, Task: l.attempt()}, l)
		if err != nil {
			return v, err
		}
		v = again
	}
}

// regain reattaches an ended volume for a client that opens it. It returns nil if the volume stays
// ended.
func (g *Gateway) regain(v *Volume) *Volume {
	g.mu.Lock()
	kept := v.kept
	g.mu.Unlock()
	ctx, cancel := context.WithTimeout(g.ctx, openWait)
	defer cancel()
	if !kept || !g.refusedOnly(ctx, v) {
		return nil
	}
	again, err := g.keep(ctx, &pb.Attach{Volume: v.name, Again: true})
	if err != nil {
		g.log.Warn("cannot reattach volume with a higher epoch", "volume", v.name, "err", err)
		return nil
	}
	return again
}

// refusedOnly reports whether a volume ended because a store refused its epoch, although metadata
// still assigns that epoch to this gateway.
func (g *Gateway) refusedOnly(ctx context.Context, v *Volume) bool {
	if v.State() != volume.Ended || g.sealed.above(v.name) < uint32(v.epoch) {
		return false
	}
	rep, err := g.cfg.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: fmt.Sprintf("id:%d", v.id)}})
	return err == nil && len(rep.Volumes) == 1 && rep.Volumes[0].HolderSession == g.session && rep.Volumes[0].Epoch == uint32(v.epoch)
}
