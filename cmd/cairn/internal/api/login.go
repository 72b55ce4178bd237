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

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// loginAge is the lifetime of the login cookie. The credential in it may expire earlier.
const loginAge = 7 * 24 * time.Hour

// Each one-time login queries the whole cluster. Concurrency is limited and a failed attempt is
// delayed, so that unauthenticated clients cannot keep the cluster busy.
const (
	joinsAtOnce = 4
	wrongWait   = time.Second
)

// joinWait is the timeout of a one-time login.
const joinWait = 10 * time.Second

// Login is the request to log in.
type Login struct {
	Token string `json:"token" doc:"token from cairn api token, or a one-time token from cairn up or cairn user add"`
}

// Me describes the caller and the caller's permissions.
type Me struct {
	Name    string          `json:"name"` // "": the cluster has no authentication
	Role    string          `json:"role"`
	Tenant  string          `json:"tenant,omitempty"`
	Cluster string          `json:"cluster"`
	Node    string          `json:"node"`              // the node that serves this request
	May     map[string]bool `json:"may"`               // by operation name
	Backups string          `json:"backups,omitempty"` // this node's backup repository
}

// cookie returns the name of the login cookie. It is specific to the cluster, because browsers do
// not separate cookies by port.
func (s *Server) cookie() string {
	sum := sha256.Sum256([]byte(s.cfg.Cluster))
	return "cairn-" + hex.EncodeToString(sum[:4])
}

func (s *Server) login(w http.ResponseWriter, r *http.Request, secure bool) {
	var in Login
	leave, err := s.slot(r.Context())
	if err == nil {
		defer leave()
		err = decode(r, &in)
	}
	key := strings.TrimSpace(in.Token)
	if err == nil && !keyring.IsPortable(key) {
		key, err = s.join(r.Context(), key)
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
	s.setCookie(w, key, int(loginAge/time.Second), secure)
	writeJSON(w, http.StatusOK, s.identityOf(who))
}

func (s *Server) logout(w http.ResponseWriter, r *http.Request, secure bool) {
	if who, done, err := s.callers.acquire(credentialOf(r, s.cookie())); err == nil {
		s.identified(r, who.peer)
		done()
	}
	s.setCookie(w, "", -1, secure)
	writeJSON(w, http.StatusOK, struct{}{})
}

func (s *Server) setCookie(w http.ResponseWriter, value string, age int, secure bool) {
	http.SetCookie(w, &http.Cookie{Name: s.cookie(), Value: value, Path: "/", MaxAge: age, HttpOnly: true, Secure: secure, SameSite: http.SameSiteStrictMode})
}

// join exchanges a one-time token for a credential. It presents the token only to this cluster's
// nodes, whatever addresses the token contains.
func (s *Server) join(ctx context.Context, token string) (string, error) {
	t, err := keyring.ReadOneTime(token)
	if err != nil {
		return "", err
	}
	if !state.IsPerson(t.Name) {
		return "", status.Errorf(status.Invalid, "this token is for a machine: create a user token with `cairn user add`")
	}
	ctx, cancel := context.WithTimeout(ctx, joinWait)
	defer cancel()
	select {
	case s.joins <- struct{}{}:
		defer func() { <-s.joins }()
	case <-ctx.Done():
		return "", status.Errorf(status.Unavailable, "too many logins are in progress: retry")
	}
	t.Doors = keyring.NewTicket(t.Name, s.meta.Nodes(ctx)).Doors
	word, err := admin.JoinPortable(ctx, t)
	if err != nil {
		_ = linux.Sleep(ctx, wrongWait) // ends early if the client disconnects
	}
	return word, err
}

// me returns the caller's identity. With ?maybe=true, a caller who is not logged in gets an empty
// identity instead of 401, which browsers would log as a page error.
func (s *Server) me(w http.ResponseWriter, r *http.Request) {
	if r.URL.Query().Get("maybe") == "true" {
		who, done, err := s.callers.acquire(credentialOf(r, s.cookie()))
		if errors.Is(err, errNoLogin) {
			writeJSON(w, http.StatusOK, &Me{May: map[string]bool{}})
			return
		} else if err == nil {
			defer done()
			writeJSON(w, http.StatusOK, s.identityOf(who))
			return
		}
	}
	who, done := s.authenticate(w, r)
	if who == nil {
		return
	}
	defer done()
	writeJSON(w, http.StatusOK, s.identityOf(who))
}

func (s *Server) identityOf(who *caller) *Me {
	m := &Me{Name: access.Who(who.peer, ""), Role: who.peer.Role, Tenant: access.TenantOf(who.peer), Cluster: s.cfg.Cluster, Node: s.cfg.ID, May: map[string]bool{}}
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
