// This file keeps the user's name and the effect of a call that passes through other machines.

package audit

import (
	"cmp"
	"context"
	"strings"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/behalf"
	"github.com/cairnstore/cairn/proto/pb"
)

// statedUser returns the user for whom a caller says that it acts. A user cannot name another one. req may be nil.
func statedUser(ctx context.Context, caller keyring.Peer, req any) (u behalf.User) {
	if !caller.Is("host") && !caller.Is("meta") && !caller.Anybody {
		return u
	}
	u = behalf.Claimed(ctx)
	if r, says := req.(interface{ GetWho() string }); says && u.Name == "" && caller.Is("meta") && r.GetWho() != "" {
		u = behalf.Local(r.GetWho()) // root on a metadata node, calling with the node's key
	}
	if caller.Name == keyring.AnyMeta+u.EventName() { // the node itself
		return behalf.User{}
	}
	return u
}

// StatedUser returns the event log's name of the user for whom a machine makes the call that is being
// served, or "". It is for attribution only.
func StatedUser(ctx context.Context) string {
	return statedUser(ctx, keyring.Caller(ctx), nil).EventName()
}

// delegating returns a context whose calls name the user behind c.
func (c *call) delegating(ctx context.Context) context.Context {
	if !isUser(c.who) {
		return behalf.With(ctx, statedUser(ctx, c.who, nil))
	}
	e, u := c.caller(), behalf.User{Name: c.who.Name}
	if c.who.Is("local") {
		u = behalf.Local(strings.TrimPrefix(keyring.LocalName(u.EventName()), "user/")) // with the machine's name
	}
	u.Addr = cmp.Or(e.Client, e.From, e.Process)
	return behalf.With(c.l.passOn(ctx, e), u)
}

// effect is what a metadata command has done.
type effect struct{ volume, events string }

type effectKey struct{}

// NoteResult adds the volume's name and the events of a command's result to the line of the call that is being served.
func NoteResult(ctx context.Context, res *pb.Result) {
	if e, ok := ctx.Value(effectKey{}).(*effect); ok && res.Status == 0 {
		*e = effect{res.Volume.GetName(), strings.Join(res.Events, "; ")}
	}
}
