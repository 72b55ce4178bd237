// This file defines a line of the log and bounds its size.

package audit

import (
	"encoding/hex"
	"fmt"
	"net"
	"strings"
	"unicode/utf8"

	"github.com/cairnstore/cairn/netplane/keyring"
)

// Entry is one line of an audit log.
type Entry struct {
	_ struct{} `doc:"a line of an audit log"`

	Time    string `json:"time" doc:"when it happened, in RFC 3339"`
	Who     string `json:"who" doc:"the user or machine that asked for it"` // name in the key list; "" if unknown
	Key     string `json:"key,omitempty" doc:"prefix of the caller's key"`
	From    string `json:"from,omitempty" doc:"remote address; absent for a local caller"`
	Process string `json:"process,omitempty" doc:"user ID and process ID of a local caller"`
	For     string `json:"for,omitempty" doc:"user on whose behalf a machine called with its own key"`
	Client  string `json:"client,omitempty" doc:"address of the client on whose behalf a machine called"`
	Ask     string `json:"ask" doc:"the call, and the command in it"`
	Of      string `json:"of,omitempty" doc:"the objects that the request named"`
	With    string `json:"with,omitempty" doc:"the values that the request set"`
	Event   string `json:"event,omitempty" doc:"what the request added to the event log"`
	Outcome string `json:"outcome" doc:"done, started, or the error"`
	Repeats int    `json:"repeats,omitempty" doc:"number of requests that this line stands for"`
	Before  string `json:"before" doc:"SHA-256 of the previous line"` // SHA-256 of the previous line, without its newline; "" for the very first line
}

// Outcomes other than errors.
const (
	Done    = "done"
	Started = "started" // a stream, which gets another line when it ends
)

// Outcome returns the outcome of a request that ended with err.
func Outcome(err error) string {
	if err != nil {
		return err.Error()
	}
	return Done
}

// By returns an entry that identifies a caller. from may be nil.
func By(who keyring.Peer, from net.Addr) Entry {
	e := Entry{Who: who.Name}
	if who.Key != (keyring.Key{}) {
		e.Key = hex.EncodeToString(who.Key[:8])
	}
	if p, local := from.(keyring.Process); local {
		e.Process = p.String()
	} else if from != nil && from.Network() == "tcp" {
		e.From = from.String()
	}
	return e
}

// Refused logs a refused connection. keyring.Ring.OnRefused calls it.
func (l *Log) Refused(from net.Addr, who keyring.Peer, why error) {
	e := By(who, from)
	e.Ask, e.Outcome = "connect", why.Error()
	l.RecordStranger(e)
}

// Limits on an entry's texts, as written. Most may echo the caller's input.
const (
	textBytes   = 1 << 10 // the objects; and the outcome together with the event
	valueBytes  = 384     // the values, which also get what the objects leave
	suffixBytes = 32      // marks a shortened text
	nameBytes   = 192     // any other text, and each object's name
)

func (e Entry) bounded() Entry {
	for _, s := range []*string{&e.Who, &e.Key, &e.From, &e.Process, &e.For, &e.Client, &e.Ask} {
		*s = clip(*s, nameBytes)
	}
	e.Of, e.Outcome = clip(e.Of, textBytes), clip(e.Outcome, textBytes)
	e.With = clip(e.With, valueBytes+textBytes-encodedLen(e.Of))
	e.Event = clip(e.Event, max(suffixBytes, textBytes-encodedLen(e.Outcome)))
	return e
}

func encodedLen(s string) (n int) {
	for _, r := range s {
		n += encodedBytes(r)
	}
	return n
}

// clip shortens s so that its JSON encoding has at most limit bytes between the quotes.
func clip(s string, limit int) string {
	size, keep := 0, 0
	for i, r := range s {
		if size <= limit-suffixBytes {
			keep = i
		}
		if size += encodedBytes(r); size > limit {
			return fmt.Sprintf("%s… (%d bytes)", s[:keep], len(s))
		}
	}
	return s
}

// encodedBytes returns the most bytes that encoding/json writes for r.
func encodedBytes(r rune) int {
	switch {
	case r == '"' || r == '\\':
		return 2
	case r < ' ' || strings.ContainsRune("<>&\u2028\u2029\ufffd", r):
		return len(`\u0000`)
	}
	return utf8.RuneLen(r)
}
