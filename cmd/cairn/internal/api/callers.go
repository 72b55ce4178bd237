// This file authenticates callers and caches their connections to the cluster.

package api

import (
	"cmp"
	"errors"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/meta/access"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/restores"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/status"
)

// Limits of the cache of callers' connections.
const (
	maxIdleCallers = 128 // the others are bounded by the limits on requests, streams and tasks
	idleAfter      = 5 * time.Minute
	giveUp         = 4500 * time.Millisecond // how long to retry without a metadata leader
)

// caller is an authenticated client with its own connection to the cluster. All its calls use its
// credential, so each daemon applies its own access checks.
type caller struct {
	peer keyring.Peer // the credential's owner when this request arrived
	*clusterConn
}

// seesAll reports whether the caller may see the whole cluster.
func (p *caller) seesAll() bool { return (&op{requires: seeCluster}).allowed(p.peer) == nil }

func (p *caller) owner() share.Owner { return p.peer.Owner("") }

// clusterConn is shared by all requests with the same credential.
type clusterConn struct {
	token  string
	holder share.Owner
	keys   *keyring.Ring
	meta   *metaclient.Client

	uses int // requests in progress
	last time.Time
}

// callerCache holds the connections of recent callers.
type callerCache struct {
	addrs     []string
	filter    *restores.Filter // shared, so that a new caller knows of the last restore
	list      *keyring.Ring    // this node's trust list, which maps credentials to users
	anonymous string           // credential for anonymous callers; it is in no trust list
	mu        sync.Mutex       // guards the fields below
	by        map[string]*clusterConn
	closing   error
}

func newCallerCache(addrs []string, list *keyring.Ring, filter *restores.Filter) (*callerCache, error) {
	anonymous, err := keyring.NewPortable()
	return &callerCache{addrs: addrs, filter: filter, list: list, anonymous: anonymous, by: map[string]*clusterConn{}}, err
}

// errNoLogin is returned as 401, on which the console shows its login page.
var errNoLogin = status.Errorf(status.Permission, "you are not logged in: log in, or send an API token (`cairn api token`) as a bearer token")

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
		p.mu.Unlock() // parsing a key is slow, and anybody can ask for it
		fresh, err := newClusterConn(word)
		p.mu.Lock()
		if err != nil {
			return nil, nil, err
		}
		who.clusterConn = cmp.Or(p.by[word], fresh)
	}
	if who.peer = p.list.Holder(who.keys.Key()); access.RoleOf(who.peer) == 0 {
		return nil, nil, errNoLogin
	}
	if p.by[word] == nil {
		p.evict()
		who.holder = who.owner()
		who.meta = metaclient.New(metaclient.Config{Addrs: p.addrs, Who: "console", Keys: who.keys, GiveUp: giveUp, DialOptions: p.filter.DialOptions()})
		p.by[word] = who.clusterConn
	}
	if t := p.list.Trust(); t.GetNumber() > who.keys.Number() {
		if err := who.keys.Update(access.ListFor(access.TenantOf(who.peer), t)); err != nil {
			return nil, nil, err
		}
	}
	return who, p.use(who), nil
}

// retain keeps a caller's connection open until done is called.
func (p *callerCache) retain(who *caller) (done func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.use(who)
}

// use is retain with p.mu held.
func (p *callerCache) use(who *caller) (done func()) {
	who.uses++
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		who.uses--
		who.last = time.Now()
	}
}

func newClusterConn(word string) (*clusterConn, error) {
	keys, err := keyring.OfPortable(word)
	if err != nil {
		return nil, errors.Join(errNoLogin, err)
	}
	return &clusterConn{token: word, keys: keys}, nil
}

// evict closes the connections that have been idle for long. While too many remain idle, it closes
// the least recently used one of the owner that has the most. p.mu must be held.
func (p *callerCache) evict() {
	var idle []*clusterConn
	for _, c := range slices.SortedFunc(maps.Values(p.by), func(a, b *clusterConn) int { return a.last.Compare(b.last) }) {
		switch {
		case c.uses > 0:
		case time.Since(c.last) > idleAfter:
			p.drop(c.token)
		default:
			idle = append(idle, c)
		}
	}
	for len(idle) >= maxIdleCallers {
		i := share.Victim(idle, func(c *clusterConn) share.Owner { return c.holder })
		p.drop(idle[i].token)
		idle = slices.Delete(idle, i, i+1)
	}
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

// authenticate returns a request's caller. If there is none, it writes the error response and
// returns nil.
func (s *Server) authenticate(w http.ResponseWriter, r *http.Request) *caller {
	v := visitOf(r)
	if v.err == nil {
		s.identified(r, v.who.peer)
		return v.who
	}
	code, f := failure(v.err)
	if errors.Is(v.err, errNoLogin) {
		code = http.StatusUnauthorized
		w.Header().Set("WWW-Authenticate", `Bearer realm="cairn"`)
	}
	writeJSON(w, code, f)
	return nil
}
