package host

import (
	"context"
	"crypto/rand"
	"strings"

	"github.com/cairnstore/cairn/chunk/gateway"
	"github.com/cairnstore/cairn/meta/access"
	nbdserver "github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/behalf"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A command that has borrowed a volume gets a ticket, with which it can open that volume as an
// external client. The BorrowVolume call has been authorized and audited like any other, and the
// ticket lives only as long as that call: it ends with the command, and when the caller's credential
// is revoked.

// loanTicket lets one caller have one connection to a borrowed volume.
type loanTicket struct {
	ctx            context.Context // ends with the loan
	caller, volume string
	loan           *gateway.Loan
	access         nbdserver.Access
}

// issue returns a ticket for the loan that the call ctx has requested. void invalidates the ticket and
// cuts its connection. A task gets none, because its scope does not reach the export protocol.
// Only one command at a time may write to a volume.
func (o *externalClients) issue(ctx context.Context, r *pb.BorrowRequest, l *gateway.Loan) (ticket string, void func(), err error) {
	if access.CallingTask(ctx) != nil {
		return "", func() {}, nil
	}
	ctx, cancel := context.WithCancel(ctx)
	t := &loanTicket{ctx: ctx, caller: keyring.Caller(ctx).Name, volume: r.Volume, loan: l, access: nbdserver.AccessRead}
	if r.Write {
		t.access = nbdserver.AccessFull
	}
	ticket = rand.Text()
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, other := range o.tickets {
		if r.Write && other.access == nbdserver.AccessFull && other.loan.Volume == l.Volume && other.ctx.Err() == nil {
			cancel()
			// After most other kinds of error, the command of an earlier release removes the volume.
			return "", nil, status.Errorf(status.Unavailable, "another command is writing to volume %s: wait until it has ended, or stop it", r.Volume)
		}
	}
	if o.tickets == nil {
		o.tickets = map[string]*loanTicket{}
	}
	o.tickets[ticket] = t
	return ticket, func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		delete(o.tickets, ticket)
		cancel()
	}, nil
}

// redeem is admit for a connection that presents a ticket.
func (o *externalClients) redeem(c *externalConn, who keyring.Peer, r *pb.AttachVolumeRequest) (func(export string) nbdserver.Access, error) {
	o.mu.Lock()
	t := o.tickets[r.Ticket]
	o.mu.Unlock()
	if t != nil && t.volume == r.Volume && t.caller != who.Name && strings.HasPrefix(t.caller, behalf.Local("").Name) {
		return nil, status.Errorf(status.Permission, "a local command needs the host's NBD socket, but cannot open it: see `cairn status`")
	}
	if t == nil || t.caller != who.Name || t.volume != r.Volume {
		return nil, status.Errorf(status.Permission, "you have not borrowed volume %.130q from this host, or have returned it: run the command again", r.Volume)
	}
	if t.access == nbdserver.AccessFull && o.h.gw.Kept(t.loan) {
		return nil, status.Errorf(status.Held, "volume %s is attached for a VM or a client, so a command cannot write to it: detach it with `cairn volume detach %[1]s`", t.volume)
	}
	stop := context.AfterFunc(t.ctx, func() { _ = c.NetConn().Close() }) // it may be closed already
	go func() {
		<-c.ended
		stop()
	}()
	return func(export string) nbdserver.Access {
		if export != t.volume || !o.h.gw.Lent(t.loan) { // another volume may have taken the name
			return nbdserver.AccessNone
		}
		return t.access
	}, o.replace("\x00\x00"+r.Ticket, c)
}
