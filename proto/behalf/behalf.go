// Package behalf passes a user's name on with the gRPC calls that a machine makes for that user.
//
// The name is the machine's statement, for the event log and the audit log. Nothing may be authorized or
// accounted by it. Package meta/audit decides whose statements are recorded.
package behalf

import (
	"context"
	"strings"

	"google.golang.org/grpc/metadata"
)

const (
	header   = "cairn-for-bin"
	maxBytes = 256 // of a name or an address
)

// User is the user for whom a call is made. The zero value is nobody.
type User struct {
	Name string // as in the key list, or from Local
	Addr string // the user's address or process, if it is known
}

// Local returns a user without a key, given the name under which the event log shows that user.
func Local(name string) User { return User{Name: "local/" + name} }

// EventName returns the name under which the event log shows the user.
func (u User) EventName() string {
	_, name, _ := strings.Cut(u.Name, "/")
	return name
}

// With returns a context whose calls name u. It returns ctx if u is nobody.
func With(ctx context.Context, u User) context.Context {
	if u.Name == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, header, u.Name+"\x00"+u.Addr)
}

// Of returns the user that calls with ctx name.
func Of(ctx context.Context) User {
	md, _ := metadata.FromOutgoingContext(ctx)
	return parse(md.Get(header))
}

// Claimed returns the user that the call which is being served names.
func Claimed(ctx context.Context) User { return parse(metadata.ValueFromIncomingContext(ctx, header)) }

func parse(values []string) User {
	if len(values) == 0 {
		return User{}
	}
	clean := func(s string) string { return strings.ToValidUTF8(s[:min(len(s), maxBytes)], "?") }
	name, addr, _ := strings.Cut(values[len(values)-1], "\x00")
	return User{clean(name), clean(addr)}
}
