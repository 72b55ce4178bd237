package gateway

import (
	"context"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file implements temporary attachments (loans). A volume is either kept, by a user, a VM or
// the target of a handover, or borrowed by a command for the duration of its work. A borrowed
// volume is detached when no command uses it and no client has it open. An attach during a loan
// keeps the volume: on this host it simply stays attached, and for another host metadata hands it
// over. Attached snapshots follow the same rules.

// clientsGone is how long Return waits for the NBD server to notice that the command has closed its
// connections.
const clientsGone = time.Second

// lendWait is the timeout for attaching a volume on behalf of a command.
const lendWait = 30 * time.Second

// holding records on whose behalf a volume is attached.
type holding struct {
	kept  bool // guarded by Gateway.mu, like loans
	loans map[*Loan]struct{}
	// maker is the attempt for which an unfinished volume was attached, or nil. It is set before the
	// volume is listed.
	maker *pb.TaskAttempt

	noting sync.Mutex // held while metadata is being updated
	noted  bool       // metadata records the volume as borrowed; guarded by noting, like unsure
	unsure bool       // the last update failed, but may have been committed
}

// Loan is a volume or snapshot that a command has borrowed. It must be passed to Return.
type Loan struct {
	*Volume
	by   string
	task *pb.TaskAttempt // nil: a command
	// others is the number of NBD clients that had the volume open when it was borrowed.
	others int
}

// shares reports whether an attach may use this attachment. That of an unfinished volume serves only
// one attempt of its task: for anybody else the metadata starts a new epoch, or refuses.
func (h *holding) shares(at *pb.Attach) bool { return h.maker == nil || proto.Equal(h.maker, at.Task) }

// attempt returns the attempt that has the loan, which may be nil.
func (l *Loan) attempt() *pb.TaskAttempt {
	if l == nil {
		return nil
	}
	return l.task
}

// claim records loan l on volume v or, if l is nil, that v is kept. The caller holds Gateway.mu.
func (h *holding) claim(l *Loan, v *Volume) {
	if l == nil {
		h.kept = true
		return
	}
	l.Volume = v
	if h.loans == nil {
		h.loans = map[*Loan]struct{}{}
	}
	h.loans[l] = struct{}{}
}

// Borrow attaches a volume or snapshot for a command. by names the command in messages to users.
// Canceling ctx does not interrupt the attach, because metadata would then record the volume on
// this host and nothing would detach it.
func (g *Gateway) Borrow(ctx context.Context, name, by string) (*Loan, error) {
	return g.BorrowFor(ctx, name, by, nil)
}

// BorrowFor is Borrow for an attempt of a task, or for a command if task is nil.
func (g *Gateway) BorrowFor(ctx context.Context, name, by string, task *pb.TaskAttempt) (*Loan, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lendWait)
	defer cancel()
	l := &Loan{by: by, task: task}
	if by != "" { // background work may begin before the NBD server exists
		l.others = g.cfg.Users(name)
	}
	var err error
	if ids.IsSnapshot(name) {
		_, err = g.show(ctx, name, l, anyRecovery)
	} else {
		_, err = g.take(ctx, &pb.Attach{Volume: name, Task: task}, l)
	}
	return l, err
}

// Return ends a loan, and detaches the volume if it has no other user.
func (g *Gateway) Return(ctx context.Context, l *Loan) error {
	g.mu.Lock()
	delete(l.loans, l)
	stay := 0
	if l.kept || len(l.loans) > 0 { // do not wait for a running VM or an earlier loan to disconnect
		stay = l.others
	}
	g.mu.Unlock()
	for end := linux.SinceBoot() + clientsGone; g.cfg.Users(l.name) > stay && linux.SinceBoot() < end && ctx.Err() == nil; {
		time.Sleep(5 * time.Millisecond)
	}
	return g.detachUnused(ctx, l.Volume)
}

// Lent reports whether the name of a loan's volume still refers to that attachment.
func (g *Gateway) Lent(l *Loan) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.volumes[l.name] == l.Volume || g.shown[l.name] == l.Volume
}

// Kept reports whether a loan's volume is also attached for a VM or a client.
func (g *Gateway) Kept(l *Loan) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return l.kept
}

// reserve blocks attaches of v on this host while v is being released. They wait until free is
// called, and then start over. reserve returns nil if the volume is still needed.
func (g *Gateway) reserve(v *Volume, loans bool) (free func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	here := g.volumes[v.name] == v || g.shown[v.name] == v
	if !here || v.kept || len(v.loans) > 0 && !loans || g.closed || g.attaching[v.name] != nil || v.State() == volume.Ended {
		return nil
	}
	done := make(chan struct{})
	g.attaching[v.name] = done
	return func() {
		g.mu.Lock()
		delete(g.attaching, v.name)
		g.mu.Unlock()
		close(done)
	}
}

// detachUnused detaches a volume or snapshot that is no longer needed.
func (g *Gateway) detachUnused(ctx context.Context, v *Volume) error {
	if g.cfg.Users(v.name) > 0 {
		return nil
	}
	free := g.reserve(v, false)
	if free == nil {
		return nil
	}
	defer free()
	if v.snapshot != "" {
		g.hide(v)
		return nil
	}
	return g.Detach(ctx, v.name, false)
}

// GiveUp hands a borrowed volume over to the host on which it has been attached meanwhile. It
// returns status.Held if the volume is kept here.
func (g *Gateway) GiveUp(ctx context.Context, name string, to Target) error {
	v, err := g.Volume(name)
	if err != nil {
		return err
	}
	free := g.reserve(v, true)
	if free == nil {
		return status.Errorf(status.Held, "volume %s is attached on host %s; move it with `cairn volume attach --hand-over`", name, g.cfg.Host)
	}
	defer free()
	return g.HandOver(ctx, []string{name}, to)
}

// detachIdle detaches the unused volumes that Return could not detach.
func (g *Gateway) detachIdle() {
	for _, v := range append(g.Volumes(), g.Shown()...) {
		g.mu.Lock()
		if !v.kept && len(v.loans) == 0 && !g.closed && v.State() == volume.Serving {
			g.wg.Go(func() {
				ctx, cancel := context.WithTimeout(g.ctx, detachWait)
				defer cancel()
				if err := g.detachUnused(ctx, v); err != nil && g.ctx.Err() == nil {
					g.log.Warn("cannot detach a temporarily attached volume", "volume", v.name, "err", err)
				}
			})
		}
		g.mu.Unlock()
	}
}

// Release detaches a volume that was kept. If a command or a client (used) still uses the volume,
// it stays attached as borrowed until they finish.
func (g *Gateway) Release(ctx context.Context, name string, used bool) error {
	v, err := g.Volume(name)
	if err != nil {
		return err
	}
	g.mu.Lock()
	lent := len(v.loans) > 0 || used
	if lent {
		v.kept = false
	}
	g.mu.Unlock()
	if !lent {
		return g.Detach(ctx, name, false)
	}
	if err := g.recordBorrowed(ctx, v, true); err != nil { // the volume will be detached regardless
		g.log.Warn("cannot record in the metadata that a volume is attached only temporarily", "volume", name, "err", err)
	}
	return nil
}

// Borrowers returns the names of the commands that have borrowed a volume attached here.
func (g *Gateway) Borrowers(name string) (by []string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	v := g.volumes[name]
	if ids.IsSnapshot(name) {
		v = g.shown[name]
	}
	if v == nil {
		return nil
	}
	for l := range v.loans {
		if l.by != "" { // otherwise this host's own background work, which blocks no user
			by = append(by, l.by)
		}
	}
	return by
}

// recordBorrowed records in metadata whether a volume is only borrowed. If so, an attach on another
// host may take it, and this host's next process does not reattach it.
func (g *Gateway) recordBorrowed(ctx context.Context, v *Volume, borrowed bool) error {
	v.noting.Lock()
	defer v.noting.Unlock()
	if v.noted == borrowed && !v.unsure {
		return nil
	}
	_, err := g.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_LendVolume{LendVolume: &pb.LendVolume{
		VolumeId: uint64(v.id), Epoch: uint32(v.epoch), Borrowed: borrowed}}})
	v.noted, v.unsure = borrowed, err != nil
	return err
}

// giveBack detaches in metadata a volume that this host's previous process had borrowed. The
// commands have lost their loans, and borrow the volume again if they continue.
func (g *Gateway) giveBack(ctx context.Context, v *pb.Volume) error {
	_, err := g.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: v.Id, Epoch: v.Epoch}}})
	if status.Of(err) == status.Fenced { // another writer has it
		return nil
	}
	return err
}
