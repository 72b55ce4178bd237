// This file logs the exports that NBD clients open.

package audit

import (
	"context"
	"fmt"
	"net"

	"github.com/cairnstore/cairn/netplane/keyring"
)

// OpenedExport logs that the client on nc opens an export, or is refused with err. names are those in
// its certificate. Like any other caller, a client beyond its share is delayed.
func (l *Log) OpenedExport(nc net.Conn, names []string, export string, readOnly bool, err error) {
	from := keyring.PeerAddr(nc)
	e := By(keyring.Peer{Name: "nbd/anonymous"}, from)
	if p, local := from.(keyring.Process); len(names) > 0 {
		e.Who = "nbd/" + names[0]
	} else if local {
		e.Who = fmt.Sprintf("nbd/uid-%d", p.UID)
	}
	e.Ask, e.Of, e.Outcome = "NBD open", "export="+export, Outcome(err)
	if err != nil {
		l.Record(Attempt, e)
		return
	}
	if readOnly {
		e.Ask += " read-only"
	}
	_ = l.Admit(context.Background(), e) // by the time that it fails, so has the client's handshake
	l.Record(Change, e)
}
