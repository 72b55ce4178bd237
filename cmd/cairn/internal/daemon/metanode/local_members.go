// This file revokes the keys of this machine's users who have left the group cairn.

package metanode

import (
	"context"
	"errors"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A user counts as a member while the user database says so, or while the user's commands reach
// the operators' socket, which each running command does several times within visitCounts. The
// latter covers services that get the group from their unit or container.
const (
	membersEvery = 30 * time.Second
	visitCounts  = time.Minute
)

// outageLasts is how long the account of a member may be missing. id(1) gives the same answer for a
// deleted account and during an outage of the directory service, and revoked API tokens are lost.
const outageLasts = 24 * time.Hour

// memberKeyLasts is the lifetime of the keys that earlier releases gave to members.
const memberKeyLasts = 90 * 24 * time.Hour

// membership is what the user database says about a user.
type membership int

const (
	member membership = iota
	notMember
	noAccount
)

// lookUpMember asks id(1), which also knows the users of a directory service.
func lookUpMember(ctx context.Context, user string) (membership, error) {
	out, err := exec.CommandContext(ctx, "id", "-nG", "--", strings.TrimPrefix(user, "uid-")).Output()
	groups := strings.Fields(string(out)) // printed even if one of the groups has no name
	var exit *exec.ExitError
	switch {
	case slices.Contains(groups, "cairn"):
		return member, nil
	case err != nil && (!errors.As(err, &exit) || exit.ExitCode() != 1):
		return member, err
	case len(groups) == 0:
		return noAccount, nil
	}
	return notMember, nil
}

// mayBeListed reports whether the group cairn still names a user, or cannot be looked up. Deleting
// a local account removes its name.
func mayBeListed(ctx context.Context, user string) bool {
	out, err := exec.CommandContext(ctx, "getent", "group", "cairn").Output()
	entry := strings.TrimSpace(string(out))
	return err != nil || slices.Contains(strings.Split(entry[strings.LastIndexByte(entry, ':')+1:], ","), user)
}

// missingAccounts has the times since when the accounts of users have been missing.
type missingAccounts map[string]time.Time

// excuse returns member in place of noAccount while an outage may be the cause.
func (since missingAccounts) excuse(user string, m membership, now time.Time, listed func() bool) membership {
	if m != noAccount {
		delete(since, user)
		return m
	}
	if _, known := since[user]; !known {
		since[user] = now
	}
	if now.Sub(since[user]) < outageLasts && listed() {
		return member
	}
	return m
}

// formerMembers returns the keys of this machine's users who are no members.
func formerMembers(t *pb.Trust, lookUp func(user string) (membership, error)) (keys []*pb.Identity, err error) {
	for _, id := range t.GetKeys() {
		user, is := keyring.LocalUser(id)
		if !is || id.RemovedUnixNs != 0 || id.Kind == "" && !issuedToMember(t, id, user) {
			continue
		}
		m, lerr := lookUp(user)
		err = errors.Join(err, lerr)
		// A key without a kind and without an account may be that of a user whom an administrator named so.
		if m == notMember || m == noAccount && id.Kind == state.LocalKey {
			keys = append(keys, id)
		}
	}
	return keys, err
}

// issuedToMember reports whether a key of an earlier release with a member's name can have come
// from the group, rather than from an administrator. Root never got one, and the group gave neither
// the role admin nor a longer life. The name's other keys count too, because they cannot be revoked
// singly before an upgrade is finished.
func issuedToMember(t *pb.Trust, id *pb.Identity, user string) bool {
	latest := time.Now().Add(memberKeyLasts + time.Hour).UnixNano() // clocks may differ
	return user != "root" && !slices.ContainsFunc(t.Keys, func(o *pb.Identity) bool {
		return o.Name == id.Name && o.RemovedUnixNs == 0 && o.Kind == "" && (o.Role == "admin" || o.UntilUnixNs == 0 || o.UntilUnixNs > latest)
	})
}

// watchMembers revokes the keys of former members until ctx ends.
func (m *Node) watchMembers(ctx context.Context) {
	last, missing := "", missingAccounts{}
	for wait := visitCounts; linux.Sleep(ctx, wait) == nil; wait = membersEvery { // visits before the start are not known
		err := m.revokeFormerMembers(ctx, missing)
		if err == nil {
			last = ""
		} else if err.Error() != last && ctx.Err() == nil {
			last = err.Error()
			m.log.Warn("cannot revoke the credentials of users who have left the group cairn; will retry", "err", err)
		}
	}
}

func (m *Node) revokeFormerMembers(ctx context.Context, missing missingAccounts) error {
	ctx, cancel := context.WithTimeout(ctx, membersEvery)
	defer cancel()
	keys, err := formerMembers(m.keys.Trust(), func(user string) (membership, error) {
		if time.Since(m.keys.LastVisit(user)) < visitCounts {
			delete(missing, user)
			return member, nil
		}
		is, err := lookUpMember(ctx, user)
		return missing.excuse(user, is, time.Now(), func() bool { return mayBeListed(ctx, user) }), err
	})
	for _, id := range keys {
		_, rerr := m.self.Do(ctx, &pb.Command{Op: &pb.Command_RevokeKey{RevokeKey: &pb.RevokeKey{Key: id.Key}}})
		if rerr == nil {
			m.log.Info("revoked the credential of a user who has left the group cairn", "user", state.UserName(id.Name), "id", state.KeyID(id.Key))
		} else if status.Of(rerr) != status.NotFound {
			err = errors.Join(err, rerr)
		}
	}
	return err
}
