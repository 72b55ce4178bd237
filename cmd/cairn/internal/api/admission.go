// This file identifies the caller of each request and limits it to its share of the server.

package api

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/share"
)

// The limits of one node. The reference manual lists them. Open requests include those whose body
// is still arriving and those that wait for their turn.
var (
	openLimit    = share.Limit{What: "open requests", Total: 1024, Each: 128}
	runningLimit = share.Limit{What: "concurrent requests", Total: 128, Each: 8}
	changesLimit = share.Limit{What: "event streams", Total: 512, Each: 32}
	consoleLimit = share.Limit{What: "open VM consoles", Total: 64, Each: 8}
)

const (
	changesRoute = "GET " + prefix + "/changes"
	consoleRoute = "GET " + prefix + "/vms/{name}/reach/{part}"
	logoutRoute  = "POST " + prefix + "/logout"

	bytesPerRequest = 8 << 10                // each this many bytes of a response count as another request
	refusalPause    = 250 * time.Millisecond // after a refusal, before its connection is read again
	recheckEvery    = time.Second            // whether a stream's login is still valid
)

// shares is what the callers use of the server.
type shares struct {
	rate                              share.Pacer
	changes, consoles, joins, uploads share.Pool
	// Clients without a login have totals of their own, because one of them may have many addresses.
	authenticated, anonymous requestPools
}

type requestPools struct{ open, running share.Pool }

// visit is the result of authenticating a request.
type visit struct {
	who     *caller // nil if err is not
	err     error
	session *loginSession // nil: the request has none
	owner   share.Owner
	yield   func() // stops counting an ordinary request as running
}

type visitKey struct{}

func visitOf(r *http.Request) *visit { return r.Context().Value(visitKey{}).(*visit) }

// identify authenticates a request. done must be called when it ends.
func (s *Server) identify(r *http.Request) (v *visit, done func()) {
	v, done = &visit{err: errNoLogin, owner: share.Address(r.RemoteAddr)}, func() {}
	if !strings.HasPrefix(r.URL.Path, prefix+"/") {
		return v, done
	}
	token, session := s.credentialOf(r)
	who, release, err := s.callers.acquire(token)
	if v.err = err; err != nil {
		return v, done
	}
	if session != nil && r.Header.Get(idleHeader) == "" {
		s.sessions.touch(session)
	}
	return &visit{who: who, session: session, owner: who.owner(), yield: func() {}}, release
}

// admit passes a request to mux once its caller's share allows it.
func (s *Server) admit(mux *http.ServeMux) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		v, done := s.identify(r)
		defer done()
		if c, is := r.Context().Value(connKey{}).(*sharedConn); is && v.who != nil && !c.assign(v.owner, &s.shares.rate) {
			w.Header().Set("Connection", "close")
		}
		r = r.WithContext(context.WithValue(r.Context(), visitKey{}, v))
		_, route := mux.Handler(r)
		uploading := v.who != nil && route == uploadRoute
		if !uploading {
			r.Body = http.MaxBytesReader(w, r.Body, maxBody)
		}
		var err error
		switch {
		case uploading:
			err = s.admitStream(w, r, mux, &s.shares.uploads, uploadLimit)
		case v.who != nil && route == changesRoute:
			err = s.admitStream(w, r, mux, &s.shares.changes, changesLimit)
		case v.who != nil && route == consoleRoute:
			err = s.admitStream(w, r, mux, &s.shares.consoles, consoleLimit)
		case v.session != nil && route == logoutRoute && r.URL.RawQuery == "": // succeeds, so once per session; its thief must not prevent it
			mux.ServeHTTP(w, r)
		default:
			err = s.admitRequest(w, r, mux)
		}
		if err != nil {
			if v.who != nil {
				s.identified(r, v.who.peer)
			}
			refuse(w, r, err)
		}
	})
}

// admitRequest serves an ordinary request, or returns why it is refused.
func (s *Server) admitRequest(w http.ResponseWriter, r *http.Request, next http.Handler) error {
	v := visitOf(r)
	owner, pools := v.owner, &s.shares.authenticated
	if v.who == nil {
		pools = &s.shares.anonymous
	}
	release, err := pools.open.Take(owner, openLimit)
	if err != nil {
		return err
	}
	defer release()
	body, _ := io.ReadAll(r.Body) // so that a slow client delays no running request; the handler gets the error again
	r.Body = io.NopCloser(io.MultiReader(bytes.NewReader(body), r.Body))
	ctx, cancel := context.WithTimeout(r.Context(), readWait)
	defer cancel()
	if err := s.shares.rate.Wait(ctx, owner, 1); err != nil {
		return err
	}
	if v.yield, err = pools.running.Wait(ctx, owner, runningLimit); err != nil {
		return err
	}
	defer v.yield()
	counted := &countingWriter{ResponseWriter: w}
	next.ServeHTTP(counted, r)
	s.shares.rate.Charge(owner, counted.bytes/bytesPerRequest)
	return nil
}

// admitStream serves a stream until it or its login ends, or returns why it is refused.
func (s *Server) admitStream(w http.ResponseWriter, r *http.Request, next http.Handler, pool *share.Pool, limit share.Limit) error {
	v := visitOf(r)
	release, err := pool.Take(v.owner, limit)
	if err != nil {
		return err
	}
	defer release()
	if err := s.shares.rate.Wait(r.Context(), v.owner, 1); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	go func() {
		defer cancel()
		s.awaitLoginEnd(ctx, v)
	}()
	next.ServeHTTP(w, r.WithContext(ctx))
	return nil
}

// awaitLoginEnd returns when ctx or the session ends, or when the credential is revoked or gets
// another role.
func (s *Server) awaitLoginEnd(ctx context.Context, v *visit) {
	var ended <-chan struct{}
	if v.session != nil {
		ended = v.session.ended
	}
	tick := time.NewTicker(recheckEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ended:
			return
		case <-tick.C:
		}
		if s.keys.Holder(v.who.keys.Key()) != v.who.peer || v.session != nil && !s.sessions.valid(v.session) {
			return
		}
	}
}

// refuse answers a request beyond its caller's share at once. It then holds the connection briefly,
// which slows down a client that retries in a loop.
func refuse(w http.ResponseWriter, r *http.Request, err error) {
	code, f := failure(err)
	body, _ := json.Marshal(f) // two strings
	h := w.Header()
	h.Set("Content-Type", "application/json")
	h.Set("Content-Length", strconv.Itoa(len(body)))
	h.Set("Retry-After", "1")
	w.WriteHeader(code)
	if _, err := w.Write(body); err == nil && http.NewResponseController(w).Flush() == nil {
		_ = linux.Sleep(r.Context(), refusalPause) // ends early if the client disconnects
	}
}

type countingWriter struct {
	http.ResponseWriter
	bytes int
}

// Write implements http.ResponseWriter.
func (c *countingWriter) Write(b []byte) (int, error) {
	c.bytes += len(b)
	return c.ResponseWriter.Write(b)
}

// Unwrap gives http.ResponseController access to the connection.
func (c *countingWriter) Unwrap() http.ResponseWriter { return c.ResponseWriter }
