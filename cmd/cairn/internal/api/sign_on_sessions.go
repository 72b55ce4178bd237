// This file gives each single sign-on session a key of its own, and revokes it when the session has ended.

package api

import (
	"bytes"
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/idp"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/signon"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// signOnTerms is what a single sign-on session has in addition to others.
type signOnTerms struct {
	Key     []byte    `json:"key"`     // as in the key list
	Mapping string    `json:"mapping"` // the fingerprint of the mapping that admitted the user
	Until   time.Time `json:"until"`
}

// nodeUsers returns the user service with this node's own credential.
func (s *Server) nodeUsers() userops.UserService {
	return userops.Users((&admin.Session{Meta: s.meta, Who: s.cfg.ID, Say: func(string, ...any) {}}))
}

// openSignOnSession enrols a new key for a user, and starts its session in place of the request's.
func (s *Server) openSignOnSession(r *http.Request, user *idp.User) (cookie string, peer keyring.Peer, err error) {
	token, err := keyring.NewPortable()
	if err != nil {
		return "", peer, err
	}
	keys, err := keyring.OfPortable(token)
	if err != nil {
		return "", peer, err
	}
	key, lasts := keys.Key(), s.cfg.OIDC.SessionLasts
	s.signOn.enrolling.Store(string(key), nil)
	defer s.signOn.enrolling.Delete(string(key))
	ctx, cancel := context.WithTimeout(r.Context(), joinWait)
	defer cancel()
	if err := s.nodeUsers().SignOn(ctx, &pb.SignOn{Key: key, User: user.Name, Account: user.Account, Subject: user.Subject, Group: user.Group.Name,
		Role: user.Group.Role, Tenant: user.Group.Tenant, ValidSeconds: int64(lasts / time.Second), Node: s.cfg.ID}); err != nil {
		return "", peer, err
	}
	for peer = s.keys.Holder(key); peer.Name == ""; peer = s.keys.Holder(key) {
		if linux.Sleep(ctx, 100*time.Millisecond) != nil {
			return "", peer, status.Errorf(status.Unavailable, "this node lags behind the metadata leader: log in again, or use another node")
		}
	}
	if err := s.endSession(r); err != nil {
		return "", peer, err
	}
	terms := &signOnTerms{Key: key, Mapping: s.signOn.provider.Fingerprint(user.Group), Until: time.Now().Add(lasts)}
	cookie, err = s.sessions.open(token, r.Header.Get(secretHeader), peer.Owner(""), peer.Name, terms)
	return cookie, peer, err
}

// signOffEverywhere ends the sessions, on all nodes, of a user who has lost all access.
func (s *Server) signOffEverywhere(ctx context.Context, user *idp.User) {
	for _, id := range s.keys.Trust().GetKeys() {
		if id.RemovedUnixNs != 0 || !signon.IsKeyOf(id, user.Account, user.Name) {
			continue
		}
		if err := s.nodeUsers().SignOff(ctx, id.Key); err != nil {
			s.log.Warn("cannot end the session of a user who has lost access", "user", id.Name, "err", err)
		}
	}
}

// endUnmapped ends the single sign-on sessions whose mapping is no longer configured.
func (st *sessionStore) endUnmapped(provider *idp.Provider) {
	st.mu.Lock()
	for _, s := range st.by {
		if s.SignOn != nil && !provider.HasMapping(s.SignOn.Mapping) {
			st.remove(s)
		}
	}
	st.mu.Unlock()
	st.saveOrWarn()
}

// signOnKeys returns the keys of the valid single sign-on sessions.
func (st *sessionStore) signOnKeys() map[string]bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	keys := map[string]bool{}
	for _, s := range st.by {
		if s.SignOn != nil && !st.expired(s) {
			keys[string(s.SignOn.Key)] = true
		}
	}
	return keys
}

// inUse reports whether a request is running with a key. It may outlast its session.
func (p *callerCache) inUse(key []byte) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.by {
		if c.uses > 0 && bytes.Equal(c.keys.Key(), key) {
			return true
		}
	}
	return false
}

// orphanedKeys returns the keys that this node has enrolled and no longer needs. It looks in the order
// in which a key passes from its login to its session and its requests, so it misses no use.
func (s *Server) orphanedKeys() (keys [][]byte) {
	for _, id := range s.keys.Trust().GetKeys() {
		if id.Kind != signon.KeyKind || id.Node != s.cfg.ID || id.RemovedUnixNs != 0 {
			continue
		}
		if _, enrolling := s.signOn.enrolling.Load(string(id.Key)); !enrolling {
			keys = append(keys, id.Key)
		}
	}
	held := s.sessions.signOnKeys()
	return slices.DeleteFunc(keys, func(key []byte) bool { return held[string(key)] || s.callers.inUse(key) })
}

// revokeOrphanedKeys runs until the server stops. Because it compares the key list with the sessions,
// it covers logouts, timeouts, removed mappings, interrupted logins and a lost file alike.
func (s *Server) revokeOrphanedKeys() {
	for wait := recheckEvery; linux.Sleep(s.ctx, wait) == nil; {
		wait = recheckEvery
		for _, key := range s.orphanedKeys() {
			err := s.nodeUsers().SignOff(s.ctx, key)
			if err == nil {
				continue
			}
			if wait = time.Minute; s.ctx.Err() == nil && status.Of(err) != status.NotFound {
				s.log.Warn("cannot revoke the credential of a single sign-on session that has ended; will retry", "id", state.KeyID(key), "err", err)
			}
			break
		}
	}
}
