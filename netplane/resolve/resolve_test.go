package resolve

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// reply is how a name server behaves. The system's lookup is the server "".
type reply struct {
	after time.Duration
	addr  string
	err   error
}

var (
	silent   = reply{after: 10 * time.Second, err: &net.DNSError{IsTimeout: true}}
	notFound = reply{err: &net.DNSError{IsNotFound: true}}
)

// servers is a resolver with scripted name servers, for use in virtual time.
type servers struct {
	resolver
	t       *testing.T
	replies sync.Map
}

func newServers(t *testing.T, first, second, third reply) *servers {
	s := &servers{t: t}
	s.set(first, second, third)
	s.names, s.backups = map[string]*entry{}, func() []string { return []string{"2", "3"} }
	s.ask = func(ctx context.Context, server, _ string) ([]netip.Addr, error) {
		v, _ := s.replies.Load(server)
		r := v.(reply)
		select {
		case <-time.After(r.after):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		if r.err != nil {
			return nil, r.err
		}
		return []netip.Addr{netip.MustParseAddr(r.addr)}, nil
	}
	t.Cleanup(func() { <-time.After(lookupTimeout) })
	return s
}

func (s *servers) set(first, second, third reply) {
	s.replies.Store("", first)
	s.replies.Store("2", second)
	s.replies.Store("3", third)
}

// want looks a name up. An empty addr stands for an error.
func (s *servers) want(addr string, after time.Duration) {
	s.t.Helper()
	began := time.Now()
	got, err := s.host(s.t.Context(), "node")
	if took := time.Since(began); fmt.Sprint(got) != "["+addr+"]" || (err != nil) != (addr == "") || took != after {
		s.t.Errorf("got %v (%v) after %v, want [%s] after %v", got, err, took, addr, after)
	}
}

func TestFirstLookup(t *testing.T) {
	a, b := reply{addr: "192.0.2.1"}, reply{addr: "192.0.2.2"}
	for name, c := range map[string]struct {
		first, second, third reply
		addr                 string
		after                time.Duration
	}{
		"the first answers":            {a, b, b, a.addr, 0},
		"the first knows no such name": {notFound, b, b, "", 0},
		"the first is silent":          {silent, b, a, b.addr, nextServerAfter},
		"two are silent":               {silent, silent, a, a.addr, 2 * nextServerAfter},
		"all are silent":               {silent, silent, silent, "", silent.after},
		"only a slow first knows it":   {reply{after: time.Second, addr: a.addr}, notFound, notFound, a.addr, time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { newServers(t, c.first, c.second, c.third).want(c.addr, c.after) })
		})
	}
}

func TestLastKnownAddressOutlastsTheServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServers(t, reply{addr: "192.0.2.1"}, silent, silent)
		s.want("192.0.2.1", 0)
		then := func(first reply) {
			<-time.After(time.Minute)
			s.set(first, silent, silent)
		}
		then(silent)
		s.want("192.0.2.1", staleAfter)
		s.want("192.0.2.1", 0)
		then(reply{err: errors.New("connection refused")})
		s.want("192.0.2.1", 0)
		then(reply{addr: "192.0.2.2"})
		s.want("192.0.2.2", 0)
		then(notFound)
		s.want("", 0)
	})
}

// gRPC and Raft give each attempt less time than a slow lookup takes.
func TestSlowAnswerServesALaterAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServers(t, reply{after: 5 * time.Second, addr: "192.0.2.1"}, silent, silent)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := s.host(ctx, "node"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v", err)
		}
		s.want("192.0.2.1", 4*time.Second)
	})
}

func TestBackupsInResolvConf(t *testing.T) {
	const two = "# nameserver 192.0.2.9\nnameserver 192.0.2.1\nnameserver\nnameserver x\nnameserver fd00::2\n"
	for conf, want := range map[string][]string{
		"":                                       nil,
		"nameserver 192.0.2.1\noptions rotate\n": nil,
		two:                                      {"[fd00::2]:53"},
		two + "options ndots:2 rotate":           {"192.0.2.1:53", "[fd00::2]:53"},
		two + "nameserver 192.0.2.3\nnameserver 192.0.2.4": {"[fd00::2]:53", "192.0.2.3:53"},
	} {
		if got := backupsIn(conf); !slices.Equal(got, want) {
			t.Errorf("%q: %v, want %v", conf, got, want)
		}
	}
}
