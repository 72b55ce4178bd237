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

// loginAge is for how long a browser keeps a login; its key may end earlier.
const loginAge = 7 * 24 * time.Hour

// Each one-time login is a question to the whole cluster: so few are asked at a time, and a
// wrong one takes so long, that strangers cannot keep it busy.
const (
	joinsAtOnce = 4
	wrongWait   = time.Second
)

// joinWait bounds how long a one-time login may take.
const joinWait = 10 * time.Second

// Login is what a person shows who logs in.
type Login struct {
	Token string `json:"token" doc:"of cairn api token, or a one-time one of cairn up or cairn user add"`
}

// Me says who is logged in, and what he may do.
type Me struct {
	Name    string          `json:"name"` // "": nobody was asked who he is
	Role    string          `json:"role"`
	Tenant  string          `json:"tenant,omitempty"`
	Cluster string          `json:"cluster"`
	Node    string          `json:"node"`              // that serves this
	May     map[string]bool `json:"may"`               // by the operation's name
	Backups string          `json:"backups,omitempty"` // this node's repository
}

// cookie is the name of the one with a login: browsers do not tell ports apart, so it is the
// cluster's.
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
		refuse(w, err)
		return
	}
	who, done, err := s.people.come(key)
	if err != nil {
		refuse(w, err)
		return
	}
	defer done()
	s.setCookie(w, key, int(loginAge/time.Second), secure)
	reply(w, http.StatusOK, s.seen(who))
}

func (s *Server) logout(w http.ResponseWriter, secure bool) {
	s.setCookie(w, "", -1, secure)
	reply(w, http.StatusOK, struct{}{})
}

func (s *Server) setCookie(w http.ResponseWriter, value string, age int, secure bool) {
	http.SetCookie(w, &http.Cookie{Name: s.cookie(), Value: value, Path: "/", MaxAge: age, HttpOnly: true, Secure: secure, SameSite: http.SameSiteStrictMode})
}

// join makes a key for who has a one-time token. The nodes that it is shown to are this
// cluster's, whatever addresses stand in the token.
func (s *Server) join(ctx context.Context, token string) (string, error) {
	t, err := keyring.ReadOneTime(token)
	if err != nil {
		return "", err
	}
	if !state.IsPerson(t.Name) {
		return "", status.Errorf(status.Invalid, "this token is for a machine: `cairn user add` makes one for a person")
	}
	ctx, cancel := context.WithTimeout(ctx, joinWait)
	defer cancel()
	select {
	case s.joins <- struct{}{}:
		defer func() { <-s.joins }()
	case <-ctx.Done():
		return "", status.Errorf(status.Unavailable, "others are logging in: try again")
	}
	t.Doors = keyring.NewTicket(t.Name, s.meta.Nodes(ctx)).Doors
	word, err := admin.JoinPortable(ctx, t)
	if err != nil {
		_ = linux.Sleep(ctx, wrongWait) // who is gone waits no longer
	}
	return word, err
}

// me says who asks. A page that only wants to know whether somebody is logged in says so by
// ?maybe=true, and is answered with nobody: browsers take a 401 for a fault of the page.
func (s *Server) me(w http.ResponseWriter, r *http.Request) {
	if r.URL.Query().Get("maybe") == "true" {
		who, done, err := s.people.come(word(r, s.cookie()))
		if errors.Is(err, errNoLogin) {
			reply(w, http.StatusOK, &Me{May: map[string]bool{}})
			return
		} else if err == nil {
			defer done()
			reply(w, http.StatusOK, s.seen(who))
			return
		}
	}
	who, done := s.caller(w, r)
	if who == nil {
		return
	}
	defer done()
	reply(w, http.StatusOK, s.seen(who))
}

func (s *Server) seen(who *person) *Me {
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
