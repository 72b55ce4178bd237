package gateway

import (
	"context"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/behalf"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// RecoverCopies compares the replicas of a detached volume that has too few in sync. If r accepts a
// report, it marks them in sync again. The returned report is nil if none was produced.
func (g *Gateway) RecoverCopies(ctx context.Context, name string, r *volume.Recovery) (*pb.RecoveryReport, error) {
	g.mu.Lock()
	attached, other := g.volumes[name], g.maintained[name].attached()
	g.mu.Unlock()
	if attached != nil && attached.State() != volume.Ended {
		return nil, status.Errorf(status.Held, "volume %s is attached on host %s; stop its VM or run `cairn volume detach %s --force`, then retry", name, g.cfg.Host, name)
	}
	if other != nil { // the maintenance session would keep running to no purpose
		other.step(&volume.Fence{Why: "the volume is being recovered", Fenced: true})
	}
	v, err := g.becomeWriter(ctx, &pb.Attach{Volume: name, Maintenance: true, Recover: true}, r)
	if err != nil {
		return nil, err
	}
	defer v.close()
	v.endedFor.Store(behalf.Of(ctx))
	g.mu.Lock()
	g.recovering[v] = true
	g.mu.Unlock()
	defer func() {
		g.mu.Lock()
		delete(g.recovering, v)
		g.mu.Unlock()
	}()
	g.log.Info("comparing the replicas of a volume for recovery", "volume", name, "epoch", v.epoch, "accepted", r.Accept)
	select {
	case <-v.ended:
	case <-ctx.Done():
		v.step(&volume.Detach{Force: true})
	}
	v.wg.Wait() // until metadata has released the volume
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.engine.Recovered()
}
