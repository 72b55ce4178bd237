// This file handles browser logins and reports the caller's identity.

package api

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/status"
)

// Browsers send a cookie to every port of a host. So the console also sends a secret that only its
// own origin can read, and a session that was opened with a secret is valid only with it.
const (
	secretHeader = "Cairn-Session"
	idleHeader   = "Cairn-Idle" // marks a request that does not keep the session alive
)

// Each one-time login queries the whole cluster. Concurrency is limited and a failed attempt is
// delayed, so that unauthenticated clients cannot keep the cluster busy.
var joinLimit = share.Limit{What: "one-time logins in progress", Total: 16, Each: 2}

const (
	wrongWait   = time.Second
	joinWait    = 10 * time.Second // the timeout of a one-time login
	loginWeight = 20               // the requests that a login counts as, because it writes to disk
)

// Login is the request to log in.
type Login struct {
	Token string `json:"token" doc:"token from cairn api token, or a one-time token from cairn up or cairn user add"`
}

// Me describes the caller and the caller's permissions.
type Me struct {
	_ struct{} `doc:"the caller"`

	Name    string          `json:"name" doc:"name of the user; empty if the cluster has no authentication"`
	Role    string          `json:"role" doc:"role of the user"`
	Tenant  string          `json:"tenant,omitempty" doc:"tenant that it belongs to"`
	Cluster string          `json:"cluster" doc:"name of the cluster"`
	Node    string          `json:"node" doc:"the answering node"`
	May     map[string]bool `json:"may" doc:"whether the caller may use each operation, by its ID"`
	Backups string          `json:"backups,omitempty" doc:"the answering node's own backup repository"`
	SignOn  string          `json:"signOn,omitempty" doc:"the address at which the answering node offers single sign-on, if it does"`
}

// cookie returns the name of the session cookie. It is specific to the node, because browsers do
// not separate cookies by port.
func (s *Server) cookie() string {
	sum := sha256.Sum256([]byte(s.cfg.Cluster + "/" + s.cfg.ID))
	return "cairn-" + hex.EncodeToString(sum[:4])
}

// credentialOf returns the credential of a request, or "", and the session that holds it.
func (s *Server) credentialOf(r *http.Request) (string, *loginSession) {
	if token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer "); ok {
		return strings.TrimSpace(token), nil
	}
	secret := r.Header.Get(secretHeader)
	if c, err := r.Cookie(s.cookie()); err == nil {
		return s.sessions.find(c.Value, secret)
	}
	return "", nil
}

func (s *Server) login(w http.ResponseWriter, r *http.Request, secure bool) {
	var in Login
	err := decode(r, &in)
	key := strings.TrimSpace(in.Token)
	if err == nil && !keyring.IsPortable(key) {
		key, err = s.join(r.Context(), share.Address(r.RemoteAddr), key)
	}
	if err != nil {
		writeError(w, err)
		return
	}
	who, done, err := s.callers.acquire(key)
	if err != nil {
		writeError(w, err)
		return
	}
	defer done()
	s.identified(r, who.peer)
	cookie, err := s.openSession(r, who)
	if err != nil {
		writeError(w, err)
		return
	}
	s.setCookie(w, r, cookie, int(sessionMaxAge/time.Second), secure)
	writeJSON(w, http.StatusOK, s.identityOf(who))
}

// openSession starts a session in place of the one that the request has, and returns its cookie.
func (s *Server) openSession(r *http.Request, who *caller) (string, error) {
	if err := s.shares.rate.Wait(r.Context(), who.owner(), loginWeight); err != nil {
		return "", err
	}
	if err := s.endSession(r); err != nil {
		return "", err
	}
	return s.sessions.open(who.token, r.Header.Get(secretHeader), who.owner(), who.peer.Name, nil)
}

// endSession ends the session of a request's cookie, also if the request has a bearer token.
func (s *Server) endSession(r *http.Request) error {
	c, err := r.Cookie(s.cookie())
	if err != nil {
		return nil
	}
	_, session := s.sessions.find(c.Value, r.Header.Get(secretHeader))
	if session == nil {
		return nil
	}
	if err := s.sessions.end(session); err != nil {
		return status.Errorf(status.IO, "the session has ended, but would resume if this node restarted: repair the node's disk, or revoke the token (%w)", err)
	}
	return nil
}

func (s *Server) logout(w http.ResponseWriter, r *http.Request, secure bool) {
	if who := visitOf(r).who; who != nil {
		s.identified(r, who.peer)
	}
	s.setCookie(w, r, "", -1, secure)
	if err := s.endSession(r); err != nil {
		writeError(w, err)
		return
	}
	writeJSON(w, http.StatusOK, struct{}{})
}

func (s *Server) setCookie(w http.ResponseWriter, r *http.Request, value string, age int, secure bool) {
	http.SetCookie(w, s.newCookie(r, s.cookie(), value, age, secure))
}

// join exchanges a one-time token for a credential. It presents the token only to this cluster's
// nodes, whatever addresses the token contains.
func (s *Server) join(ctx context.Context, from share.Owner, token string) (string, error) {
	t, err := keyring.ReadOneTime(token)
	if err != nil {
		return "", err
	}
	if !state.IsPerson(t.Name) {
		return "", status.Errorf(status.Invalid, "this token is for a machine: create a user token with `cairn user add`")
	}
	ctx, cancel := context.WithTimeout(ctx, joinWait)
	defer cancel()
	release, err := s.shares.joins.Wait(ctx, from, joinLimit)
	if err != nil {
		return "", err
	}
	defer release()
	t.Doors = keyring.NewTicket(t.Name, s.meta.Nodes(ctx)).Doors
	word, err := userops.JoinPortable(ctx, t)
	if err != nil {
		_ = linux.Sleep(ctx, wrongWait) // ends early if the client disconnects
	}
	return word, err
}

// me returns the caller's identity. With ?maybe=true, a caller who is not logged in gets an empty
// identity instead of 401, which browsers would log as a page error.
func (s *Server) me(w http.ResponseWriter, r *http.Request) {
	if r.URL.Query().Get("maybe") == "true" && errors.Is(visitOf(r).err, errNoLogin) {
		writeJSON(w, http.StatusOK, &Me{May: map[string]bool{}, SignOn: s.signOnURL()})
	} else if who := s.authenticate(w, r); who != nil {
		writeJSON(w, http.StatusOK, s.identityOf(who))
	}
}

func (s *Server) identityOf(who *caller) *Me {
	m := &Me{Name: access.Who(who.peer, ""), Role: who.peer.Role, Tenant: access.TenantOf(who.peer), Cluster: s.cfg.Cluster, Node: s.cfg.ID, SignOn: s.signOnURL(), May: map[string]bool{}}
	if who.peer.Anybody {
		m.Role = "admin"
	}
	for _, o := range table {
		m.May[o.name] = o.allowed(who.peer) == nil
	}
	if m.May["backups"] {
		m.Backups = s.cfg.HTTPBackups
	}
	return m
}
