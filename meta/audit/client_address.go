// This file passes a client's address on with the calls that a metadata node makes for it.

package audit

import (
	"cmp"
	"context"
	"encoding/json"

	"google.golang.org/grpc/metadata"

	"github.com/cairnstore/cairn/netplane/keyring"
)

const (
	clientHeader = "cairn-client-bin"
	clientLabel  = "cairn client address 1" // domain separation for its signature
)

// origin is the value of clientHeader. A node that calls with its own key needs no proof. The HTTP API
// calls with the user's key, and so could the user: there the node signs the name and the address.
// The user never sees that signature, and it is useless under another name.
type origin struct {
	Who, Addr string
	Proof     keyring.Proof
}

func (o origin) statement() string { return o.Who + "\x00" + o.Addr }

func (o origin) attach(ctx context.Context) context.Context {
	b, err := json.Marshal(o)
	if err != nil {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, clientHeader, string(b))
}

// ForClient returns a context whose calls carry the address of a client that has authenticated as
// who. keys are those of the metadata node that the client is connected to.
func ForClient(ctx context.Context, keys *keyring.Ring, who keyring.Peer, addr string) context.Context {
	o := origin{Who: who.Name, Addr: addr}
	o.Proof = keys.Attest(clientLabel, o.statement())
	return o.attach(ctx)
}

// KeepClient returns ctx with the client's address from another context, for work that outlives a
// request.
func KeepClient(ctx, request context.Context) context.Context {
	md, _ := metadata.FromOutgoingContext(request)
	for _, v := range md.Get(clientHeader) {
		ctx = metadata.AppendToOutgoingContext(ctx, clientHeader, v)
	}
	return ctx
}

// passOn returns a context whose calls name the caller of e, if this daemon is a metadata node.
func (l *Log) passOn(ctx context.Context, e Entry) context.Context {
	if !(keyring.Peer{Name: l.cfg.Keys.Name()}).Is("meta") {
		return ctx
	}
	return origin{Who: e.Who, Addr: cmp.Or(e.Client, e.From, e.Process)}.attach(ctx)
}

// clientOf returns the user and the address that a call carries, as far as they can be believed.
func (l *Log) clientOf(ctx context.Context, caller keyring.Peer) (user, addr string) {
	var o origin
	if v := metadata.ValueFromIncomingContext(ctx, clientHeader); len(v) == 0 || json.Unmarshal([]byte(v[0]), &o) != nil {
		return "", ""
	}
	switch {
	case caller.Is("meta"):
		return o.Who, o.Addr
	case caller.Name != "" && caller.Name == o.Who && l.cfg.Keys.Attested(clientLabel, o.statement(), o.Proof):
		return "", o.Addr
	case caller.Anybody:
		return "", clip(o.Addr, nameBytes/2) + " (unverified)"
	}
	return "", ""
}
