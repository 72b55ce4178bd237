package audit

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/status"
)

const smallLog = 1 << 20

// bulky returns a large entry that repeats no other.
func bulky(who string, i int) Entry {
	return Entry{Who: who, Ask: "Query volume", Of: fmt.Sprint(i, strings.Repeat("<", 1024)), Outcome: "there is no such volume"}
}

// A tenant that floods the log under many names pushes out nothing, and hides no change of its own.
// Each of its requests is written or counted.
func TestFloodPushesOutNothing(t *testing.T) {
	l := newTestLog(t, Settings{MaxBytes: smallLog})
	l.Add(Entry{Who: "user/ann", Ask: "Do create_volume", Of: "name=before"})
	const flood = 4000
	for i := range flood {
		l.Record(Class(i%2), bulky(fmt.Sprint("tenant/acme/u", i), i))
		if i == flood/2 {
			l.Add(Entry{Who: "tenant/acme/bob", Ask: "Do delete_volume", Of: "volume=hidden"})
			l.Record(Read, Entry{Who: "tenant/globex/cem", Ask: "Query volumes", Of: "name=during"})
		}
	}
	l.pass(flushEvery)
	for _, want := range []string{"name=before", "volume=hidden", "name=during"} {
		if !l.has("", want) {
			t.Errorf("%s is gone", want)
		}
	}
	seen := 0
	for _, e := range l.entries("") {
		if strings.Contains(e.Ask+e.Of, "Query volume") && strings.HasPrefix(e.Who, "tenant/acme") {
			seen += max(1, e.Repeats)
		}
	}
	if seen != flood {
		t.Errorf("the log accounts for %d of %d requests", seen, flood)
	}
	l.wantTrouble("")
	l.pass(l.cfg.Retention / 2)
	if l.Record(Read, Entry{Who: "tenant/acme/bob", Of: "name=later"}); !l.has("", "name=later") {
		t.Error("the share was not regained")
	}
}

// Identical reads are counted, and identical changes are not.
func TestRepeatsAreCounted(t *testing.T) {
	l := newTestLog(t, Settings{})
	for range 100 {
		l.Record(Read, Entry{Who: "user/ann", Ask: "Query hosts"})
	}
	l.Add(Entry{Who: "user/ann", Ask: "StopVM"})
	l.Add(Entry{Who: "user/ann", Ask: "StopVM"})
	l.restart()
	if got := l.entries(""); len(got) != 4 || got[0].Repeats != 0 || got[3].Ask != "Query hosts" || got[3].Repeats != 99 {
		t.Errorf("%+v", got)
	}
}

// A script that polls has a new connection or process each time.
func TestPollingIsCounted(t *testing.T) {
	l := newTestLog(t, Settings{})
	for i := range 100 {
		l.Record(Read, Entry{Who: "user/ann", From: fmt.Sprint("192.0.2.7:", i), Client: fmt.Sprint("[2001:db8::1]:", i)})
		l.Record(Read, Entry{Who: "local/root", Process: fmt.Sprint("uid=0 pid=", i)})
	}
	l.Record(Read, Entry{Who: "user/ann", From: "192.0.2.8:1", Client: "[2001:db8::1]:1"})
	l.pass(flushEvery)
	if got := l.entries(""); len(got) != 5 || got[0].From != "192.0.2.7:0" || got[3].Repeats != 99 || got[4].Repeats != 99 || !l.has("", "From:192.0.2.7 ") {
		t.Errorf("%d lines: %+v", len(got), got[:min(len(got), 5)])
	}
}

// Changes beyond the share are written to the excess log. A user is then slowed down, and a host or
// another user is not.
func TestChangesBeyondTheShare(t *testing.T) {
	l := newTestLog(t, Settings{MaxBytes: smallLog})
	gone, cancel := context.WithCancel(t.Context()) // so that Admit fails instead of waiting
	cancel()
	bob, host := Entry{Who: "tenant/acme/bob"}, Entry{Who: "host/h1"}
	l.Add(Entry{Who: "user/ann", Of: "name=before"})
	const flood = 100
	for i := range flood {
		l.Add(bulky(bob.Who, i))
	}
	if main, excess := len(l.entries("")), len(l.entries(excessFile)); main+excess != flood+1 || excess == 0 {
		t.Errorf("%d lines and %d in the excess log", main, excess)
	}
	for range l.burst() { // as when a controller creates many volumes at once
		if err := l.Admit(gone, bob); err != nil {
			t.Errorf("a change of the first burst: %v", err)
		}
	}
	for range 2 {
		if err := l.Admit(gone, bob); err != nil {
			t.Errorf("the first change of an interval: %v", err)
		}
		if err := l.Admit(gone, Entry{Who: "tenant/acme/eve"}); !errors.Is(err, status.Unavailable) {
			t.Errorf("the second: %v", err)
		}
		l.pass(slowEvery)
	}
	l.wantTrouble("tenant/acme has used up its share")
	for i := range 2000 {
		l.Add(bulky(host.Who, i))
		if err := errors.Join(l.Admit(gone, host), l.Admit(gone, Entry{Who: "user/ann"})); err != nil {
			t.Fatal(err)
		}
	}
	l.pass(flushEvery)
	if !l.has("", "name=before") || !l.has("", l.excess.last) {
		t.Error("the main log lacks its first line, or the end of the excess log")
	}
	l.wantTrouble(excessFile + " reaches back only to")
}

// Callers without a credential have a log of their own, with a share for each machine.
func TestStrangersHaveSharesByAddress(t *testing.T) {
	l := newTestLog(t, Settings{MaxBytes: smallLog})
	denied := status.Errorf(status.Permission, "it shows no key")
	for i := range 5000 {
		l.Refused(&net.TCPAddr{IP: net.ParseIP(fmt.Sprintf("2001:db8::%x", i)), Port: i}, keyring.Peer{Key: keyring.Key{byte(i)}}, denied)
	}
	l.Refused(&net.TCPAddr{IP: net.IPv4(192, 0, 2, 7), Port: 99}, keyring.Peer{}, denied)
	l.callBy("", "/cairn.v1.Meta/Query").ended(nil, nil, status.Errorf(status.Permission, "this key is not known"))
	l.pass(flushEvery)
	for _, want := range []string{"[2001:db8::1]:1", "192.0.2.7:99", "Who:2001:db8::/64", "this key is not known"} {
		if !l.has(refusedFile, want) {
			t.Errorf("nothing says %q", want)
		}
	}
	if n, main := len(l.entries(refusedFile)), l.entries(""); n > 20 || len(main) > 0 {
		t.Errorf("%d lines, and in the main log %+v", n, main)
	}
	for i := range 3 * maxStrangers {
		l.Refused(&net.TCPAddr{IP: net.IPv4(10, 0, byte(i>>8), byte(i))}, keyring.Peer{}, denied)
	}
	if n := len(l.strangers.shares); n > maxStrangers+1 {
		t.Errorf("%d shares", n)
	}
	l.pass(time.Hour)
	l.wantTrouble("")
}

// An NBD client that does not get its turn is disconnected, and adds no line to the excess log.
func TestSlowedNBDClientIsDisconnected(t *testing.T) {
	l := newTestLog(t, Settings{MaxBytes: smallLog})
	e := Entry{Who: "nbd/anonymous"}
	for i := range 100 {
		l.Add(bulky(e.Who, i))
	}
	s := l.known.share(e)
	s.nextAt = s.at.Add(time.Hour)
	client, server := net.Pipe()
	defer client.Close()
	l.OpenedExport(server, nil, "db", false, nil)
	if err := server.SetDeadline(time.Time{}); err == nil || l.has(excessFile, "NBD open") || !l.has("", "has used up its share") {
		t.Errorf("the connection is open (%v), or its line is in the wrong log", err)
	}
}
