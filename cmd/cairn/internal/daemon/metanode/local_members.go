// This file revokes the keys of this machine's users who have left the group cairn.

package metanode

import (
	"context"
	"errors"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/linux"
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

// formerMembers returns the keys of this machine's users who are no members.
func formerMembers(t *pb.Trust, lookUp func(user string) (membership, error)) (keys []*pb.Identity, err error) {
	for _, id := range t.GetKeys() {
		user, is := keyring.LocalUser(id)
		if !is || id.RemovedUnixNs != 0 {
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

// watchMembers revokes the keys of former members until ctx ends.
func (m *Node) watchMembers(ctx context.Context) {
	last := ""
	for wait := visitCounts; linux.Sleep(ctx, wait) == nil; wait = membersEvery { // visits before the start are not known
		err := m.revokeFormerMembers(ctx)
		if err == nil {
			last = ""
		} else if err.Error() != last && ctx.Err() == nil {
			last = err.Error()
			m.log.Warn("cannot revoke the credentials of users who have left the group cairn; will retry", "err", err)
		}
	}
}

func (m *Node) revokeFormerMembers(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, membersEvery)
	defer cancel()
	keys, err := formerMembers(m.keys.Trust(), func(user string) (membership, error) {
		if time.Since(m.keys.LastVisit(user)) < visitCounts {
			return member, nil
		}
		return lookUpMember(ctx, user)
	})
	for _, id := range keys {
		_, rerr := m.self.Do(ctx, &pb.Command{Op: &pb.Command_RevokeKey{RevokeKey: &pb.RevokeKey{Key: id.Key}}})
		if status.Of(rerr) == status.Unsupported { // before `cairn upgrade finish`
			_, rerr = m.self.Do(ctx, &pb.Command{Op: &pb.Command_ChangeTrust{ChangeTrust: &pb.ChangeTrust{Remove: []string{id.Name}}}})
		}
		if rerr == nil {
			m.log.Info("revoked the credential of a user who has left the group cairn", "user", state.UserName(id.Name), "id", state.KeyID(id.Key))
		} else if status.Of(rerr) != status.NotFound {
			err = errors.Join(err, rerr)
		}
	}
	return err
}
