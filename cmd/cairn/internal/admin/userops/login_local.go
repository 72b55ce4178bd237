// This file keeps the login of a member of the group cairn in step with that membership.

package userops

import (
	"context"
	"errors"
	"io/fs"
	"time"

	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// visitEvery is how often a running command shows the metadata node that its user can still open
// the operators' socket.
const visitEvery = 15 * time.Second

// Confirm returns the login to use in place of l. If l came from the group cairn, the metadata node
// on this machine confirms it, or replaces it after it has expired or was revoked.
func (l *Login) Confirm(ctx context.Context) (*Login, error) {
	id := l.identity()
	if _, local := keyring.LocalUser(id); !local {
		return l, nil
	}
	for _, a := range l.Meta {
		err := visit(ctx, a)
		if errors.Is(err, fs.ErrPermission) && id.Kind == state.LocalKey {
			return nil, status.Errorf(status.Permission, "%s had access as a member of the group cairn, and is no longer in it: rejoin the group, or get a token from an administrator and run `cairn login`", l.Name)
		}
		if err != nil { // not this machine's node, or it is down
			continue
		}
		go keepVisiting(a)
		if _, err = metaclient.JoinHere(ctx, l.Keys, a); status.Of(err) == status.Permission {
			return LoginHere(ctx, l.Meta)
		}
		break // after any other error, the command shows whether the key works
	}
	return l, nil
}

// identity returns the login's entry in its copy of the key list, or nil.
func (l *Login) identity() *pb.Identity {
	own := string(l.Keys.Key())
	for _, id := range l.Keys.Trust().GetKeys() {
		if string(id.Key) == own {
			return id
		}
	}
	return nil
}

// visit connects to the operators' socket, which only members can do.
func visit(ctx context.Context, addr string) error {
	c, err := keyring.DialOperators(ctx, addr)
	if err != nil {
		return err
	}
	return c.Close()
}

// keepVisiting runs for as long as the process. Without it, a long command would lose its key if the
// process has the group but the user database does not say so.
func keepVisiting(addr string) {
	for range time.Tick(visitEvery) {
		_ = visit(context.Background(), addr) // the node may be restarting
	}
}
