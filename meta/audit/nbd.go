// This file logs the exports that NBD clients open.

package audit

import (
	"context"
	"fmt"
	"net"

	"github.com/cairnstore/cairn/netplane/keyring"
)

// OpenedExport logs that the client on nc opens an export, or is refused with err. names are those in
// its certificate. Like any other caller, a client beyond its share is delayed. If it does not get its
// turn, it is disconnected.
func (l *Log) OpenedExport(nc net.Conn, names []string, export string, readOnly bool, err error) {
	e := nbdClient(nc, names)
	if err == nil {
		if err = l.Admit(context.Background(), e); err != nil {
			_ = nc.Close() // the server notices when it replies
		}
	}
	e.Ask, e.Of, e.Outcome = "NBD open", "export="+export, Outcome(err)
	if err != nil {
		l.Record(Attempt, e)
		return
	}
	if readOnly {
		e.Ask += " read-only"
	}
	l.Record(Change, e)
}

// ListedExports logs that the client on nc lists the exports.
func (l *Log) ListedExports(nc net.Conn, names []string) {
	e := nbdClient(nc, names)
	e.Ask, e.Outcome = "NBD list", Done
	l.Record(Read, e)
}

// nbdClient returns an entry that identifies an NBD client.
func nbdClient(nc net.Conn, names []string) Entry {
	from := keyring.PeerAddr(nc)
	e := By(keyring.Peer{Name: "nbd/anonymous"}, from)
	if p, local := from.(keyring.Process); len(names) > 0 {
		e.Who = "nbd/" + names[0]
	} else if local {
		e.Who = fmt.Sprintf("nbd/uid-%d", p.UID)
	}
	return e
}

// OpenFor calls open and logs the result, for a client that presents a credential of the cluster and
// asks for a data connection to an export.
func (l *Log) OpenFor(ctx context.Context, who keyring.Peer, from net.Addr, export string, open func() error) error {
	e := By(who, from)
	err := l.Admit(ctx, e)
	if err == nil {
		err = open()
	}
	e.Ask, e.Of, e.Outcome = "NBD open", "export="+export, Outcome(err)
	switch {
	case who.Name == "" && !who.Anybody:
		l.RecordStranger(e)
	case err != nil:
		l.Record(Attempt, e)
	default:
		l.Record(Change, e)
	}
	return err
}
