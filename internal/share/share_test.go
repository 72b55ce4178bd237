package share

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

var acme, globex = Owner{Name: "tenant acme"}, Owner{Name: "tenant globex"}

// fill takes all that an owner can get.
func fill(p *Pool, o Owner, l Limit) (n int, err error) {
	for ; ; n++ {
		if _, err := p.Take(o, l); err != nil {
			return n, err
		}
	}
}

func TestSharesByClass(t *testing.T) {
	var p Pool
	l := Limit{What: "streams", Total: 64, Each: 8}
	for _, c := range []struct {
		owner Owner
		want  int
	}{
		{acme, 8}, {Owner{"ci", Operator}, 28}, {Owner{"k8s", Operator}, 14}, {globex, 7},
		{Owner{"h1", Host}, 32}, {Owner{"ann", Admin}, 32},
	} {
		n, err := fill(&p, c.owner, l)
		if n != c.want || !errors.Is(err, status.Unavailable) || !IsRefusal(err.Error()) || !strings.Contains(err.Error(), c.owner.Name) {
			t.Errorf("%s got %d, want %d: %v", c.owner.Name, n, c.want, err)
		}
	}
}

func TestAdminIsServedWhenOthersHaveAll(t *testing.T) {
	var p Pool
	l, all := Limit{What: "streams", Total: 16, Each: 4}, 0
	for i := range 20 {
		n, _ := fill(&p, Owner{Name: fmt.Sprint(i)}, l)
		all += n
	}
	if n, _ := fill(&p, Owner{"ann", Admin}, l); all != l.Total || n != l.Total {
		t.Errorf("the others got %d, and then the admin %d", all, n)
	}
}

func TestWaitDelaysOnlyTheOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Pool
		l := Limit{What: "requests", Total: 8, Each: 1}
		release, _ := p.Take(acme, l)
		ctx, cancel := context.WithCancel(t.Context())
		results := make(chan error, 2)
		for range 2 {
			go func() { _, err := p.Wait(ctx, acme, l); results <- err }()
		}
		synctest.Wait()
		other, err := p.Wait(ctx, globex, l)
		if err != nil || len(results) > 0 {
			t.Fatalf("another owner: %v; %d waiters have returned", err, len(results))
		}
		other()
		release()
		release()
		synctest.Wait()
		if len(results) != 1 || <-results != nil {
			t.Fatal("one unit did not go to one waiter")
		}
		cancel()
		if err := <-results; !errors.Is(err, status.Unavailable) || len(p.waiting) > 0 || len(p.held) != 1 {
			t.Errorf("a waiter that gave up: %v, leaving %v and %v", err, p.waiting, p.held)
		}
	})
}

func TestAddress(t *testing.T) {
	for addr, want := range map[string]string{
		"10.0.0.1:7":             "10.0.0.1",
		"[::ffff:10.0.0.1]:7":    "10.0.0.1",
		"[2001:db8:0:1:a::b]:7":  "2001:db8:0:1::/64",
		"[fe80::1%eth0]:7":       "fe80::1%eth0",
		"/run/cairn/control.sck": "/run/cairn/control.sck",
	} {
		if got := Address(addr); got.Name != "address "+want || got.Class != Ordinary {
			t.Errorf("%s is %+v", addr, got)
		}
	}
}

func TestVictimIsFirstOfLargestOwner(t *testing.T) {
	for items, want := range map[string]int{"": -1, "abc": 0, "abcbb": 1, "abccb": 1} {
		if got := Victim([]byte(items), func(b byte) byte { return b }); got != want {
			t.Errorf("%q: %d, want %d", items, got, want)
		}
	}
}

// After a burst, an owner is limited to its rate, and others are unaffected.
func TestPacerLimitsRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Pacer
		const more, weight, every = 100, 4, 20 * time.Millisecond
		began := time.Now()
		for range burst/every + more {
			if err := p.Wait(t.Context(), acme, weight); err != nil {
				t.Fatal(err)
			}
		}
		if err := p.Wait(t.Context(), globex, weight); err != nil || time.Since(began) != more*every {
			t.Errorf("%d calls after the burst took %v: %v", more, time.Since(began), err)
		}
		var wg sync.WaitGroup
		defer wg.Wait()
		for range maxWait / every {
			wg.Go(func() { _ = p.Wait(t.Context(), acme, weight) })
		}
		synctest.Wait()
		if err := p.Wait(t.Context(), acme, 1); !errors.Is(err, status.Unavailable) || !IsRefusal(err.Error()) {
			t.Errorf("one that would wait too long: %v", err)
		}
	})
}

// Calls that time out in the queue would use up the rate, so that no retry ever succeeds.
func TestPacerRefusesWhatWouldTimeOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Pacer
		began := time.Now()
		p.Charge(acme, 1<<20)
		ctx, cancel := context.WithTimeout(t.Context(), maxDebt/2)
		defer cancel()
		if err := p.Wait(ctx, acme, 1000); !errors.Is(err, status.Unavailable) || time.Since(began) > 0 {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
		if err := p.Wait(t.Context(), acme, 1); err != nil || time.Since(began) != maxDebt+acme.cost(1) {
			t.Errorf("the next call, after %v: %v", time.Since(began), err)
		}
	})
}

func TestPacerForgetsRestedOwners(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Pacer
		for i := range 1000 {
			p.Charge(Owner{Name: fmt.Sprint(i)}, 1)
			time.Sleep(time.Second) // virtual time
		}
		if len(p.due) > 100 {
			t.Errorf("%d owners are remembered", len(p.due))
		}
	})
}
