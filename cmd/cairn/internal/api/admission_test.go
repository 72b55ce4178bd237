package api

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// loneServer returns a server without a cluster, and a viewer's token.
func loneServer(t *testing.T) (*Server, string) {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	token, err := keyring.NewPortable()
	check(err)
	user, err := keyring.OfPortable(token)
	check(err)
	keys, err := keyring.Open(t.TempDir())
	check(err)
	check(keys.Update(&pb.Trust{Number: 1, Mode: keyring.Require, Keys: []*pb.Identity{{Name: "user/ann", Role: "viewer", Key: user.Key()}}}))
	s, err := New(&config.MetaNode{ID: "m1", Cluster: "c", Dir: t.TempDir()}, keys, slog.New(slog.DiscardHandler))
	check(err)
	t.Cleanup(func() { check(s.Close()) })
	return s, token
}

func (s *Server) statusOfMe(cookie string, headers ...string) int {
	r, w := httptest.NewRequest("GET", "http://localhost"+prefix+"/me", nil), httptest.NewRecorder()
	r.Header.Set("Cookie", cookie)
	for _, name := range headers {
		r.Header.Set(name, "x")
	}
	s.Handler(false).ServeHTTP(w, r)
	return w.Code
}

// A page that only refreshes itself loses its session and its streams. The sleeps are in virtual time.
func TestBackgroundRequestsDoNotKeepASession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, token := loneServer(t)
		value, err := s.sessions.open(token, "x", share.Owner{}, "", nil)
		if err != nil {
			t.Fatal(err)
		}
		cookie := s.cookie() + "=" + value
		for _, headers := range [][]string{{secretHeader}, {secretHeader, idleHeader}} {
			if time.Sleep(sessionIdle * 3 / 4); s.statusOfMe(cookie, headers...) != http.StatusOK {
				t.Fatalf("the session has ended before the request with %v", headers)
			}
		}
		who, done, err := s.callers.acquire(token)
		if err != nil {
			t.Fatal(err)
		}
		defer done()
		_, session := s.sessions.find(value, "x")
		began := time.Now()
		s.awaitLoginEnd(t.Context(), &visit{who: who, session: session})
		if took, code := time.Since(began), s.statusOfMe(cookie, secretHeader); took != sessionIdle/4 || code != http.StatusUnauthorized {
			t.Errorf("a stream lasted %v, and the next request got %d", took, code)
		}
	})
}

func TestTasksAreSharedAmongOwners(t *testing.T) {
	ts, acme := newTasks(), share.Owner{Name: "tenant acme"}
	noWait, cancel := context.WithCancel(t.Context())
	cancel()
	add := func(owner share.Owner, finish bool) (*Task, error) {
		task := &Task{owner: owner}
		err := ts.add(noWait, task)
		if err == nil && finish {
			ts.finish(task, nil, nil)
		}
		return task, err
	}
	first, _ := add(share.Owner{Name: "tenant globex"}, true)
	for i := range maxTasks + taskLimit.Each {
		if _, err := add(acme, i < maxTasks); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := add(acme, false); err == nil {
		t.Error("a task beyond the share runs")
	}
	if _, err := add(first.owner, false); err != nil || len(ts.all) != maxTasks || ts.all[0] != first {
		t.Errorf("another tenant: %v; %d tasks are kept, the first of %s", err, len(ts.all), ts.all[0].owner.Name)
	}
}
