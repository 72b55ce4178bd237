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

// Bounds of the callers whose connections to the cluster are kept.
const (
	maxPeople = 128
	idleAfter = 5 * time.Minute
	giveUp    = 4500 * time.Millisecond // without a metadata leader
)

// person is a caller with a way to the cluster of his own: all he asks for goes under his
// key, and meets the checks of whoever is asked.
type person struct {
	peer keyring.Peer // whose the key was when this request came
	*way
}

// seesAll reports whether he may see the whole cluster.
func (p *person) seesAll() bool { return (&op{asks: seeCluster}).allowed(p.peer) == nil }

// way is what all requests with one key share.
type way struct {
	keys *keyring.Ring
	meta *metaclient.Client

	uses int // requests under way
	last time.Time
}

// people are those who have asked lately.
type people struct {
	addrs   []string
	list    *keyring.Ring // this node's, which says whose a key is
	nobody  string        // the key of who shows none: it has no place in any list
	mu      sync.Mutex    // guards what follows
	by      map[string]*way
	closing error
}

func newPeople(addrs []string, list *keyring.Ring) (*people, error) {
	nobody, err := keyring.NewPortable()
	return &people{addrs: addrs, list: list, nobody: nobody, by: map[string]*way{}}, err
}

// errNoLogin is answered with 401: a console asks for a login then.
var errNoLogin = status.Errorf(status.Permission, "you are not logged in: send an API token (`cairn api token`) as bearer, or log in")

// word is the key that a request brings; "": none.
func word(r *http.Request, cookie string) string {
	if w, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer "); ok {
		return strings.TrimSpace(w)
	}
	if c, err := r.Cookie(cookie); err == nil {
		return c.Value
	}
	return ""
}

// come finds who has a key, or lets him in; done ends his request.
func (p *people) come(word string) (who *person, done func(), err error) {
	if word == "" {
		word = p.nobody
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	who = &person{way: p.by[word]}
	if who.way == nil {
		if who.way, err = newWay(word); err != nil {
			return nil, nil, err
		}
	}
	if who.peer = p.list.Holder(who.keys.Key()); access.RoleOf(who.peer) == 0 {
		return nil, nil, errNoLogin
	}
	if p.by[word] == nil {
		if err := p.room(); err != nil {
			return nil, nil, err
		}
		who.meta = metaclient.New(metaclient.Config{Addrs: p.addrs, Who: "console", Keys: who.keys, GiveUp: giveUp})
		p.by[word] = who.way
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

func newWay(word string) (*way, error) {
	keys, err := keyring.OfPortable(word)
	if err != nil {
		return nil, errors.Join(errNoLogin, err)
	}
	return &way{keys: keys}, nil
}

// room lets those go who have not asked for a while, and, if it must, who has asked least
// lately.
func (p *people) room() error {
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
	if len(p.by) < maxPeople {
		return nil
	}
	if oldest == "" {
		return status.Errorf(status.Unavailable, "%d people are using this node's console: use another metadata node's", maxPeople)
	}
	p.drop(oldest)
	return nil
}

func (p *people) drop(word string) {
	p.closing = errors.Join(p.closing, p.by[word].meta.Close())
	delete(p.by, word)
}

func (p *people) close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for w := range p.by {
		p.drop(w)
	}
	return p.closing
}

// caller finds who makes a request, and answers it if he may make none.
func (s *Server) caller(w http.ResponseWriter, r *http.Request) (*person, func()) {
	who, done, err := s.people.come(word(r, s.cookie()))
	if err == nil {
		return who, done
	}
	code, f := failure(err)
	if errors.Is(err, errNoLogin) {
		code = http.StatusUnauthorized
		w.Header().Set("WWW-Authenticate", `Bearer realm="cairn"`)
	}
	reply(w, code, f)
	return nil, nil
}

// slot waits for a request's turn.
func (s *Server) slot(ctx context.Context) (leave func(), err error) {
	select {
	case s.slots <- struct{}{}:
		return func() { <-s.slots }, nil
	case <-ctx.Done():
		return nil, status.Errorf(status.Unavailable, "%d requests are under way, as many as are allowed: ask again", maxAtOnce)
	}
}
