package gateway

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/behalf"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file hands one volume, or all disks of a VM, over to another host:
//
//  1. Every engine drains and flushes (chunk/volume/handover.go).
//  2. Each engine requests to move its epoch. The last request sends one metadata entry for all.
//  3. Once the outcome is known, every engine receives it, and either ends or resumes serving.
//
// The handover can be canceled until step 2. Between steps 2 and 3 nothing is served, however long
// the outcome takes, because another host may already hold the volume.

// Target is the destination of a handover.
type Target struct {
	Host    string
	Session string     // the result of Session on the target's gateway
	Bind    *pb.BindVM // moves the VM that owns the disks in the same entry; nil: none
}

// handRetry is the pause between two attempts during a handover.
const handRetry = 100 * time.Millisecond

// Session returns the identity of this gateway process, which HandOver on another host needs.
func (g *Gateway) Session() string { return g.session }

// HandOver drains and flushes volumes and moves them, in one metadata entry, to the gateway session
// of another host, whose Attach then need not wait for a lease. If ctx ends before metadata was
// asked, the handover is canceled; after that, HandOver waits for the outcome. Any error other than
// status.Unknown means that all volumes continue to serve here and their clients were only delayed.
func (g *Gateway) HandOver(ctx context.Context, names []string, to Target) error {
	p := &handoverGroup{g: g, to: to, user: behalf.Of(ctx), calls: map[*Volume]*pb.HandOver{}, done: make(chan struct{})}
	defer p.leave()
	for _, name := range names {
		v, err := g.Volume(name)
		if err != nil {
			return err
		}
		if err := v.checkClientInformed(); err != nil {
			return err
		}
		if err := p.join(v); err != nil {
			return err
		}
	}
	for _, v := range p.vols {
		v.step(&volume.HandOver{Host: to.Host, Session: to.Session})
		if st := v.State(); st != volume.Draining {
			p.giveUp(status.Errorf(status.Unavailable, "volume %s cannot be handed over: it is %s", v.name, st))
			break
		}
		go p.watch(v)
	}
	select {
	case <-p.done:
	case <-ctx.Done():
		p.giveUp(status.Errorf(status.Timeout, "the handover of volumes %v timed out because they could not be flushed", names))
		<-p.done
	}
	p.told.Wait()
	if p.err != nil {
		return p.err
	}
	for _, v := range p.vols {
		g.cfg.OnClosed(v.name)
		g.forget(v)
	}
	g.log.Info("volumes handed over", "volumes", names, "to", to.Host)
	return nil
}

// handoverGroup is one handover of one or more volumes.
type handoverGroup struct {
	g    *Gateway
	to   Target
	user behalf.User
	vols []*Volume

	told workGroup     // engines that have made their request and not yet received the result
	done chan struct{} // closed when the outcome is known; err is set before
	err  error

	mu    sync.Mutex // guards the fields below
	calls map[*Volume]*pb.HandOver
	asked bool // the metadata entry was sent, or is about to be
	over  bool
}

func (p *handoverGroup) join(v *Volume) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.hand != nil {
		return status.Errorf(status.Conflict, "volume %s is already being handed over; wait for that to finish", v.name)
	}
	v.hand = p
	p.vols = append(p.vols, v)
	return nil
}

func (p *handoverGroup) leave() {
	for _, v := range p.vols {
		v.mu.Lock()
		v.hand = nil
		v.mu.Unlock()
	}
}

// watch cancels the handover if a volume ends for another reason.
func (p *handoverGroup) watch(v *Volume) {
	select {
	case <-v.ended:
		p.giveUp(status.Errorf(status.Unknown, "volume %s was detached during its handover; check which host holds it", v.name))
	case <-p.done:
	}
}

// giveUp makes all volumes resume serving, unless metadata was already asked.
func (p *handoverGroup) giveUp(err error) {
	p.mu.Lock()
	asked := p.asked || p.over
	if !asked {
		p.finish(err)
	}
	p.mu.Unlock()
	if asked {
		return
	}
	for _, v := range p.vols { // affects the engines that have not made their request
		v.step(&volume.HandOver{})
	}
}

// finish is called once, with mu held.
func (p *handoverGroup) finish(err error) {
	p.err, p.over = err, true
	close(p.done)
}

// ask takes one engine's request; the last one triggers the commit. The result is definite, so the
// engine need not retry. The caller must call p.told.Done.
func (p *handoverGroup) ask(v *Volume, call *pb.HandOver) error {
	p.mu.Lock()
	p.told.Add(1)
	p.calls[v] = call
	last := len(p.calls) == len(p.vols) && !p.over && !p.asked
	p.asked = p.asked || last
	p.mu.Unlock()
	if last {
		err := p.commit()
		p.mu.Lock()
		p.finish(err)
		p.mu.Unlock()
	}
	<-p.done
	if p.err != nil { // not Conflict or similar, which would make the engine retry
		return status.Errorf(status.Invalid, "%w", errors.New(p.err.Error()))
	}
	return nil
}

// commit retries until the outcome is known or the gateway closes.
func (p *handoverGroup) commit() error {
	op := p.calls[p.vols[0]]
	for _, v := range p.vols[1:] {
		op.Also = append(op.Also, p.calls[v])
	}
	op.Bind, op.MapApart = p.to.Bind, true
	unsure := false
	for {
		_, err := p.g.cfg.Meta.Do(behalf.With(p.g.ctx, p.user), &pb.Command{Op: &pb.Command_HandOver{HandOver: op}})
		switch status.Of(err) {
		case status.OK:
			return nil
		case status.Fenced:
			// Either an earlier attempt succeeded, or one of the volumes was taken over.
			p.findFenced()
			return status.Errorf(status.Unknown, "not all volumes of the handover to host %s are still held here; check which host holds them (%w)", p.to.Host, err)
		case status.Unknown, status.Timeout, status.Shutdown, status.Unavailable, status.Expired:
			unsure = true
		default:
			return fmt.Errorf("handover failed: %w", err)
		}
		select {
		case <-time.After(handRetry):
		case <-p.g.ctx.Done():
			if !unsure {
				return err
			}
			return status.Errorf(status.Unknown, "the outcome of the handover to host %s is unknown; check which host holds the volumes (%w)", p.to.Host, err)
		}
	}
}

// findFenced ends the volumes whose epoch is over, before any of them can resume serving.
func (p *handoverGroup) findFenced() {
	for _, v := range p.vols {
		for p.g.ctx.Err() == nil {
			rep, err := p.g.cfg.Meta.Query(p.g.ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: fmt.Sprintf("id:%d", v.id)}})
			if err == nil && len(rep.Volumes) == 1 && rep.Volumes[0].Epoch == uint32(v.epoch) {
				break
			}
			if err == nil || status.Of(err) == status.NotFound {
				p.g.fenced(v, "the volume was handed over, or another writer attached it")
				break
			}
			select {
			case <-time.After(handRetry):
			case <-p.g.ctx.Done():
			}
		}
	}
}
