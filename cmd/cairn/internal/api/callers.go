// This file authenticates callers and caches their connections to the cluster.

package api

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/meta/access"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/status"
)

// Limits of the cache of callers' connections.
const (
	maxCallers = 128
	idleAfter  = 5 * time.Minute
	giveUp     = 4500 * time.Millisecond // how long to retry without a metadata leader
)

// caller is an authenticated client with its own connection to the cluster. All its calls use its
// credential, so each daemon applies its own access checks.
type caller struct {
	peer keyring.Peer // the credential's owner when this request arrived
	*clusterConn
}

// seesAll reports whether the caller may see the whole cluster.
func (p *caller) seesAll() bool { return (&op{requires: seeCluster}).allowed(p.peer) == nil }

// clusterConn is shared by all requests with the same credential.
type clusterConn struct {
	keys *keyring.Ring
	meta *metaclient.Client

	uses int // requests in progress
	last time.Time
}

// callerCache holds the connections of recent callers.
type callerCache struct {
	addrs     []string
	list      *keyring.Ring // this node's trust list, which maps credentials to users
	anonymous string        // credential for anonymous callers; it is in no trust list
	mu        sync.Mutex    // guards the fields below
	by        map[string]*clusterConn
	closing   error
}

func newCallerCache(addrs []string, list *keyring.Ring) (*callerCache, error) {
	anonymous, err := keyring.NewPortable()
	return &callerCache{addrs: addrs, list: list, anonymous: anonymous, by: map[string]*clusterConn{}}, err
}

// errNoLogin is returned as 401, on which the console shows its login page.
var errNoLogin = status.Errorf(status.Permission, "you are not logged in: log in, or send an API token (`cairn api token`) as a bearer token")

// credentialOf returns the credential in a request, or "".
func credentialOf(r *http.Request, cookie string) string {
	if w, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer "); ok {
		return strings.TrimSpace(w)
	}
	if c, err := r.Cookie(cookie); err == nil {
		return c.Value
	}
	return ""
}

// acquire authenticates a credential and returns its caller, connecting if necessary. done must be
// called when the request ends.
func (p *callerCache) acquire(word string) (who *caller, done func(), err error) {
	if word == "" {
		word = p.anonymous
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	who = &caller{clusterConn: p.by[word]}
	if who.clusterConn == nil {
		if who.clusterConn, err = newClusterConn(word); err != nil {
			return nil, nil, err
		}
	}
	if who.peer = p.list.Holder(who.keys.Key()); access.RoleOf(who.peer) == 0 {
		return nil, nil, errNoLogin
	}
	if p.by[word] == nil {
		if err := p.evict(); err != nil {
			return nil, nil, err
		}
		who.meta = metaclient.New(metaclient.Config{Addrs: p.addrs, Who: "console", Keys: who.keys, GiveUp: giveUp})
		p.by[word] = who.clusterConn
	}
	if t := p.list.Trust(); t.GetNumber() > who.keys.Number() {
		if err := who.keys.Update(access.ListFor(access.TenantOf(who.peer), t)); err != nil {
			return nil, nil, err
		}
	}
	who.uses++
	return who, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		who.uses--
		who.last = time.Now()
	}, nil
}

func newClusterConn(word string) (*clusterConn, error) {
	keys, err := keyring.OfPortable(word)
	if err != nil {
		return nil, errors.Join(errNoLogin, err)
	}
	return &clusterConn{keys: keys}, nil
}

// evict closes idle connections, and also the least recently used one if the cache is full. p.mu
// must be held.
func (p *callerCache) evict() error {
	oldest := ""
	for w, who := range p.by {
		switch {
		case who.uses > 0:
		case time.Since(who.last) > idleAfter:
			p.drop(w)
		case oldest == "" || who.last.Before(p.by[oldest].last):
			oldest = w
		}
	}
	if len(p.by) < maxCallers {
		return nil
	}
	if oldest == "" {
		return status.Errorf(status.Unavailable, "%d users are using this node's console: use another metadata node", maxCallers)
	}
	p.drop(oldest)
	return nil
}

func (p *callerCache) drop(word string) {
	p.closing = errors.Join(p.closing, p.by[word].meta.Close())
	delete(p.by, word)
}

func (p *callerCache) close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for w := range p.by {
		p.drop(w)
	}
	return p.closing
}

// authenticate returns a request's caller. On failure it writes the error response and returns nil.
func (s *Server) authenticate(w http.ResponseWriter, r *http.Request) (*caller, func()) {
	who, done, err := s.callers.acquire(credentialOf(r, s.cookie()))
	if err == nil {
		s.identified(r, who.peer)
		return who, done
	}
	code, f := failure(err)
	if errors.Is(err, errNoLogin) {
		code = http.StatusUnauthorized
		w.Header().Set("WWW-Authenticate", `Bearer realm="cairn"`)
	}
	writeJSON(w, code, f)
	return nil, nil
}

// slot waits until fewer than maxAtOnce requests are in progress.
func (s *Server) slot(ctx context.Context) (leave func(), err error) {
	select {
	case s.slots <- struct{}{}:
		return func() { <-s.slots }, nil
	case <-ctx.Done():
		return nil, status.Errorf(status.Unavailable, "the limit of %d concurrent requests has been reached: retry", maxAtOnce)
	}
}
