package api

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// respond passes a request to a handler. headers are pairs of a name and a value.
func respond(h http.Handler, r *http.Request, headers ...string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	h.ServeHTTP(w, r)
	return w
}

func newRequest(method, path string, body io.Reader) *http.Request {
	return httptest.NewRequest(method, "http://localhost"+prefix+path, body)
}

// stall sends n requests whose bodies do not arrive before the test ends. It needs a synctest bubble.
func stall(t *testing.T, h http.Handler, n int, from string, headers ...string) {
	var wg sync.WaitGroup
	body, rest := io.Pipe()
	t.Cleanup(func() { _ = rest.Close(); wg.Wait() }) // closing a pipe cannot fail
	for range n {
		r := newRequest("GET", "/me", body)
		r.RemoteAddr = from
		wg.Go(func() { respond(h, r, headers...) })
	}
	synctest.Wait()
}

func TestAnonymousRequestsLeaveRoomForUsers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, token := loneServer(t)
		h := s.Handler(false)
		for i := range 20 {
			stall(t, h, openLimit.Each, fmt.Sprintf("192.0.2.%d:1", 10+i))
		}
		if w := respond(h, newRequest("GET", "/me", nil)); w.Code != http.StatusServiceUnavailable {
			t.Errorf("the total is not used up: %d", w.Code)
		}
		if w := respond(h, newRequest("GET", "/me", nil), "Authorization", "Bearer "+token); w.Code != http.StatusOK {
			t.Errorf("a viewer got %d: %s", w.Code, w.Body)
		}
	})
}

func TestLogoutIsNotRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, token := loneServer(t)
		value, err := s.sessions.open(token, "", share.Owner{}, "", nil)
		if err != nil {
			t.Fatal(err)
		}
		h, cookie := s.Handler(false), s.cookie()+"="+value
		stall(t, h, openLimit.Each, "192.0.2.2:1", "Cookie", cookie)
		before := s.statusOfMe(cookie)
		logout := respond(h, newRequest("POST", "/logout", nil), "Cookie", cookie).Code
		if after := s.statusOfMe(cookie); before != http.StatusServiceUnavailable || logout != http.StatusOK || after != http.StatusUnauthorized {
			t.Errorf("status %d before the logout, %d for it, and %d after it", before, logout, after)
		}
	})
}

// Slow changes block none of their owner's other requests, and those beyond the share wait their turn.
func TestSlowTasksDoNotBlockRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, token := loneServer(t)
		finish, mux := make(chan struct{}), http.NewServeMux()
		var slow op
		slow.command = func(any) []string { return nil }
		slow.run = func(context.Context, *admin.Session, any) (any, error) { <-finish; return none{}, nil }
		mux.HandleFunc("POST "+prefix+"/slow", func(w http.ResponseWriter, r *http.Request) { s.runTask(w, r, visitOf(r).who, slow, &none{}) })
		mux.HandleFunc("GET "+prefix+"/me", s.me)
		h, codes := s.admit(mux), make(chan int, 100)
		send := func(method, path string) {
			codes <- respond(h, newRequest(method, path, nil), "Authorization", "Bearer "+token).Code
		}
		for range 2 * taskLimit.Each {
			go send("POST", "/slow")
		}
		synctest.Wait()
		go send("GET", "/me")
		synctest.Wait()
		if running := len(s.tasks.list(func(*Task) bool { return true })); len(codes) != 1 || running != taskLimit.Each {
			t.Errorf("%d requests are answered while %d tasks run", len(codes), running)
		}
		close(finish)
		for range 2*taskLimit.Each + 1 {
			if code := <-codes; code != http.StatusOK {
				t.Errorf("status %d", code)
			}
		}
	})
}

// Streams over one HTTP/2 connection count one by one, and return to the share when they end.
func TestConsolesAreSharedOverHTTP2(t *testing.T) {
	s, token := loneServer(t)
	ended, mux := make(chan struct{}, consoleLimit.Each+1), http.NewServeMux()
	mux.HandleFunc(consoleRoute, func(w http.ResponseWriter, r *http.Request) {
		if (&stream{w: w, out: http.NewResponseController(w)}).send(": here\n\n") == nil {
			<-r.Context().Done()
		}
	})
	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.admit(mux).ServeHTTP(w, r)
		ended <- struct{}{}
	}))
	l := &sharedListener{Listener: srv.Listener}
	srv.Listener, srv.EnableHTTP2, srv.Config.ConnContext = l, true, withConn
	srv.StartTLS()
	t.Cleanup(srv.Close)
	open := func(want int) *http.Response {
		t.Helper()
		r, _ := http.NewRequestWithContext(t.Context(), "GET", srv.URL+prefix+"/vms/v/reach/console", nil) // the URL is valid
		r.Header.Set("Authorization", "Bearer "+token)
		res, err := srv.Client().Do(r)
		if err != nil || res.ProtoMajor != 2 || res.StatusCode != want {
			t.Fatalf("%+v, %v; want status %d", res, err, want)
		}
		return res
	}
	first := open(http.StatusOK)
	for range consoleLimit.Each - 1 {
		open(http.StatusOK)
	}
	if text, err := io.ReadAll(open(http.StatusServiceUnavailable).Body); err != nil || !strings.Contains(string(text), "share of open VM consoles (8)") {
		t.Errorf("the refusal is %s, %v", text, err)
	}
	if err := first.Body.Close(); err != nil {
		t.Fatal(err)
	}
	<-ended
	<-ended
	open(http.StatusOK)
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.anonymous) != 0 {
		t.Error("the TLS connection still counts as anonymous")
	}
}

// A user with many tokens evicts only its own connections from the cache.
func TestCallerCacheEvictsFromLargestOwner(t *testing.T) {
	s, _ := loneServer(t)
	trust, tokens := &pb.Trust{Number: 2, Mode: keyring.Require}, []string(nil)
	for i := range maxIdleCallers + 10 {
		token, err := keyring.NewPortable()
		if err != nil {
			t.Fatal(err)
		}
		keys, err := keyring.OfPortable(token)
		if err != nil {
			t.Fatal(err)
		}
		name := fmt.Sprintf("tenant/acme/u%d", i)
		if i == 0 {
			name = "tenant/globex/cy"
		}
		trust.Keys, tokens = append(trust.Keys, &pb.Identity{Name: name, Role: "tenant", Key: keys.Key()}), append(tokens, token)
	}
	if err := s.keys.Update(trust); err != nil {
		t.Fatal(err)
	}
	for i, token := range tokens {
		_, done, err := s.callers.acquire(token)
		if err != nil {
			t.Fatal(err)
		}
		if i != 1 { // that one stays in use
			done()
		}
	}
	if by := s.callers.by; len(by) != maxIdleCallers+1 || by[tokens[0]] == nil || by[tokens[1]] == nil || by[tokens[2]] != nil {
		t.Errorf("%d callers are cached, or the wrong ones", len(by))
	}
}

// One-time logins wait for their address's share. The clock is virtual.
func TestOneTimeLoginsAreShared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := loneServer(t)
		from := share.Address("192.0.2.1")
		for range joinLimit.Each {
			if _, err := s.shares.joins.Take(from, joinLimit); err != nil {
				t.Fatal(err)
			}
		}
		w := respond(s.Handler(false), newRequest("POST", "/login", strings.NewReader(`{"token": "user/ann.c2VjcmV0"}`)), "Content-Type", "application/json")
		if w.Code != http.StatusServiceUnavailable || w.Header().Get("Retry-After") == "" || !strings.Contains(w.Body.String(), from.Name+" already has its share of one-time logins") {
			t.Errorf("status %d, %v: %s", w.Code, w.Header(), w.Body)
		}
	})
}
