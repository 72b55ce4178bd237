// This file keeps the last administrator from losing access by mistake.

package admin

import (
	"context"
	"slices"
	"time"

	"github.com/cairnstore/cairn/internal/signon"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// checkAdminRemains refuses a change of a user that would leave no administrator's credential. ends reports
// whether the change ends one. It applies only to the caller's own name: any other caller remains an
// administrator, as a metadata node's root does. A provider's user can log in again.
func (s UserService) checkAdminRemains(ctx context.Context, listed string, force bool, ends func(*pb.Identity) bool) error {
	if force || listed != s.Meta.KeyName() || !state.IsPerson(listed) || signon.IsUser(listed) {
		return nil
	}
	all, err := s.credentials(ctx)
	admins := slices.DeleteFunc(all, func(c *pb.Credential) bool {
		until := c.Identity.UntilUnixNs
		return c.Identity.Role != "admin" || until != 0 && until < time.Now().UnixNano()
	})
	if len(admins) == 0 || slices.ContainsFunc(admins, func(c *pb.Credential) bool { return c.Identity.Name != listed || !ends(c.Identity) }) {
		return err
	}
	if _, err := s.loginTokens(ctx); status.Of(err) == status.Permission { // a narrowed credential, which cannot end a stronger one
		return nil
	}
	return status.Errorf(status.Held, "%s is the last administrator, and afterwards only root on a metadata node could manage users: "+
		"let another administrator log in first, or add --force", state.UserName(listed))
}

func everyKey(*pb.Identity) bool { return true }

// revokedWith returns a function that reports whether revoking key ends a credential: that key, or a token made with it.
func revokedWith(key []byte, all []*pb.Credential) func(*pb.Identity) bool {
	ended := map[string]bool{string(key): true}
	for had := 0; had < len(ended); {
		had = len(ended)
		for _, c := range all {
			if ended[string(c.Identity.Parent)] {
				ended[string(c.Identity.Key)] = true
			}
		}
	}
	return func(id *pb.Identity) bool { return ended[string(id.Key)] }
}
