// This file adds and revokes the keys of single sign-on sessions. Only a metadata node may add one.

package userops

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/netplane/signon"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// signOnHostWait is short, because users often log in to deal with a host that hangs.
const signOnHostWait = 3 * time.Second

// SignOn enrols a session's key, and gives the hosts time to learn it.
func (s UserService) SignOn(ctx context.Context, op *pb.SignOn) error {
	err := s.Do(ctx, &pb.Command{Op: &pb.Command_SignOn{SignOn: op}})
	switch kind := status.Of(err); {
	case err == nil:
	case kind == status.Unavailable || ctx.Err() != nil:
		return status.Errorf(status.Unavailable, "single sign-on needs a quorum of the metadata nodes: retry, or log in with a token (%w)", err)
	default:
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, signOnHostWait)
	defer cancel()
	if t, _, err := Security(s.Session).Trust(ctx); err == nil {
		_ = Security(s.Session).awaitTrust(ctx, t.GetNumber()) // a late host gets the key with its next heartbeat
	}
	return nil
}

// SignOff revokes a session's key. The tasks that its user has started continue.
func (s UserService) SignOff(ctx context.Context, key []byte) error {
	return s.Do(ctx, &pb.Command{Op: &pb.Command_RevokeKey{RevokeKey: &pb.RevokeKey{Key: key}}})
}

// checkSignOnName refuses a name that differs from that of a provider's user only in its tenant, case or suffix. An
// administrator has chosen none of them, and must not conclude that the user has no session.
func (s UserService) checkSignOnName(ctx context.Context, name string) error {
	if !signon.IsUser(PersonName(name)) {
		return nil
	}
	users, err := s.List(ctx)
	if slices.ContainsFunc(users, func(u User) bool { return u.Name == name }) {
		return nil
	}
	bare := func(name string) string {
		name, _, _ = strings.Cut(name[strings.LastIndexByte(name, '/')+1:], "~")
		return name
	}
	for _, u := range users {
		if strings.EqualFold(bare(u.Name), bare(name)) {
			return status.Errorf(status.Conflict, "%s is logged in as %s: use that name", name, u.Name)
		}
	}
	return err
}
