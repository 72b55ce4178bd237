package keyring

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// A data connection begins with TLS, by which both ends know each other and the client
// shows its grants, and goes on with records under keys of that handshake. The server ends
// the TLS part with one byte, and sends nothing more before a record has come; the client
// sends none before that byte. So nothing is read too early by the wrong one of the two.

const exportLabel = "EXPORTER-cairn-data"

// Data is what a data connection goes on with.
type Data struct {
	Peer Peer
	Seal *Sealer   // nil: in clear
	In   io.Reader // what the other end sends
	End  func()    // to be called when the connection is closed

	// Of one that was accepted: what the peer may use. Free: everything, because nobody
	// was asked for a key when it came.
	Grants []*pb.Grant
	Free   bool
}

// AcceptData is Accept for a data connection. It does not close it. With an error it
// returns who that was, as far as it is known.
func (r *Ring) AcceptData(c net.Conn) (*Data, error) {
	d := &Data{Peer: Peer{Anybody: true}, In: c, End: func() {}, Free: true}
	if r == nil {
		return d, nil
	}
	t, p, err := r.accept(c)
	d.Peer = p
	if err == nil && t != nil {
		if d.Grants, err = r.seeGrants(t, p); err == nil {
			_, err = t.Write([]byte{1})
		}
		if err == nil {
			err = d.keys(t, c, "server", "client")
		}
	}
	if err = errors.Join(err, c.SetDeadline(time.Time{})); err != nil {
		return d, err
	}
	d.Free = r.Trust().GetMode() != Require
	a := &accepted{Conn: c, raw: c, r: r, peer: p, free: d.Free}
	d.End = a.forget
	return d, r.keep(a)
}

// DialData is Dial for a data connection, which shows grants. It does not close it: the
// caller does when ctx ends, or its own deadline comes.
func (r *Ring) DialData(ctx context.Context, c net.Conn, name string, grants ...*pb.Grant) (*Data, error) {
	d := &Data{In: c, End: func() {}}
	if r.plainTo(name) {
		return d, nil
	}
	t, err := r.dial(ctx, c, is(name))
	if err != nil {
		return nil, fmt.Errorf("cannot be sure that %s is %s: %w", c.RemoteAddr(), name, err)
	}
	if err := showGrants(t, grants); err != nil {
		return nil, fmt.Errorf("%s does not go on after the handshake: %w", name, err)
	}
	if _, err := t.Read(make([]byte, 1)); err != nil {
		return nil, fmt.Errorf("%s does not go on after the handshake: %w", name, err)
	}
	return d, d.keys(t, c, "client", "server")
}

// keys derives a key for each direction.
func (d *Data) keys(t *tls.Conn, c net.Conn, own, other string) error {
	cs := t.ConnectionState()
	out, err := cs.ExportKeyingMaterial(exportLabel, []byte(own), 32)
	if err != nil {
		return err
	}
	in, err := cs.ExportKeyingMaterial(exportLabel, []byte(other), 32)
	if err != nil {
		return err
	}
	d.Seal, d.In = &Sealer{*newHalf(out)}, &Opener{half: *newHalf(in), src: c}
	return nil
}
