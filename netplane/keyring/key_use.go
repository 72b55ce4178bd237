// This file tracks when users last used their keys and the local sockets of this daemon.

package keyring

import (
	"maps"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// reportEvery is the least time between two reports of the same key.
const reportEvery = time.Hour

// usage has at most one entry for each key in the trust list and for each local user.
type usage struct {
	mu     sync.Mutex
	keys   map[Key]keyUse
	visits map[string]time.Time // by Unix user
}

type keyUse struct{ at, reported time.Time }

// IsUser reports whether the peer is a user with a key, of a tenant or not.
func (p Peer) IsUser() bool { return p.Is("user") || p.Is("tenant") }

// ListedKey returns the key in the trust list that identifies the peer. It differs from Key if the
// peer presented a successor that the listed key has signed.
func (r *Ring) ListedKey(p Peer) []byte {
	if r.Trust() == nil {
		return nil
	}
	return r.list.Load().identity(p).GetKey()
}

// noteUse records that a peer is active, and returns it.
func (r *Ring) noteUse(p Peer) Peer {
	if !p.IsUser() {
		return p
	}
	if listed := r.ListedKey(p); listed != nil {
		r.usage.mu.Lock()
		defer r.usage.mu.Unlock()
		if r.usage.keys == nil {
			r.usage.keys = map[Key]keyUse{}
		}
		r.usage.keys[Key(listed)] = keyUse{time.Now(), r.usage.keys[Key(listed)].reported}
	}
	return p
}

// LastUse returns when a user's key was last used on this daemon, or the zero time if that has been
// reported long ago or never happened.
func (r *Ring) LastUse(key []byte) time.Time {
	r.usage.mu.Lock()
	defer r.usage.mu.Unlock()
	return r.usage.keys[Key(key)].at
}

// ReportUse passes the keys that were used since their last report to send, each at most once an
// hour. If send fails, the next call passes them again.
func (r *Ring) ReportUse(now time.Time, send func([]*pb.KeyUse) error) error {
	if r == nil {
		return nil
	}
	var due []*pb.KeyUse
	r.usage.mu.Lock()
	maps.DeleteFunc(r.usage.keys, func(_ Key, u keyUse) bool { return !u.at.After(u.reported) && now.Sub(u.reported) >= reportEvery })
	for key, u := range r.usage.keys {
		if now.Sub(u.reported) >= reportEvery {
			due = append(due, &pb.KeyUse{Key: key[:], AgoSeconds: int64(now.Sub(u.at).Seconds())})
		}
	}
	r.usage.mu.Unlock()
	if len(due) == 0 {
		return nil
	}
	if err := send(due); err != nil {
		return err
	}
	r.usage.mu.Lock()
	defer r.usage.mu.Unlock()
	for _, u := range due {
		r.usage.keys[Key(u.Key)] = keyUse{r.usage.keys[Key(u.Key)].at, now}
	}
	return nil
}

// noteVisit records that a Unix user has connected to a local socket.
func (r *Ring) noteVisit(p Peer) {
	if r == nil {
		return
	}
	r.usage.mu.Lock()
	defer r.usage.mu.Unlock()
	if r.usage.visits == nil {
		r.usage.visits = map[string]time.Time{}
	}
	r.usage.visits[strings.TrimPrefix(p.Name, "local/")] = time.Now()
}

// LastVisit returns when a Unix user last connected to a local socket, or the zero time.
func (r *Ring) LastVisit(user string) time.Time {
	r.usage.mu.Lock()
	defer r.usage.mu.Unlock()
	return r.usage.visits[user]
}

// LocalName returns the name in the trust list of a Unix user of this machine.
func LocalName(user string) string {
	if h, err := os.Hostname(); err == nil {
		user += "@" + h
	}
	return "user/" + user
}

// withLocalRole applies an administrator's decision about a member of the group cairn to the
// member's calls over the operators' socket. It can only reduce the member's rights there.
func (r *Ring) withLocalRole(p Peer) Peer {
	roles := r.Trust().GetLocalRoles()
	if user, is := strings.CutPrefix(p.Name, "local/"); is && p.Role == "operator" && len(roles) > 0 {
		if role, set := roles[LocalName(user)]; set && role != "admin" {
			p.Role = role
		}
	}
	return p
}

// LocalUser returns the Unix user of this machine who got a key as a member of the group cairn. The
// keys of earlier releases have no kind, and are recognised by their name, role and expiry.
func LocalUser(id *pb.Identity) (user string, is bool) {
	user, _, _ = strings.Cut(strings.TrimPrefix(id.GetName(), "user/"), "@")
	earlier := id.GetKind() == "" && id.GetRole() == "operator" && id.GetUntilUnixNs() != 0
	return user, id.GetName() == LocalName(user) && (id.GetKind() == "local" || earlier)
}
