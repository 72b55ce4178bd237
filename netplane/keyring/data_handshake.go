// This file implements the handshake of data connections.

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

// A data connection starts with TLS, in which both ends authenticate and the client presents its
// grants. It then switches to cairn's own records, with keys exported from that handshake. The
// server ends the TLS phase with one byte and sends nothing more until a record arrives; the client
// sends no record before that byte. This ensures that the TLS reader never consumes bytes meant for
// the record reader.

const exportLabel = "EXPORTER-cairn-data"

// Data is the state of a data connection after its handshake.
type Data struct {
	Peer Peer
	Seal *Sealer   // nil: unencrypted
	In   io.Reader // reads what the peer sends
	End  func()    // must be called when the connection is closed

	// For an accepted connection, Grants lists what the peer may access. Free means that it may
	// access everything, because authentication was not required when it connected.
	Grants []*pb.Grant
	Free   bool
}

// AcceptData is like Accept, for a data connection, but never closes c. On error the result still
// identifies the peer as far as it is known.
func (r *Ring) AcceptData(c net.Conn) (*Data, error) {
	d := &Data{Peer: Peer{Anybody: true}, In: c, End: func() {}, Free: true}
	if r == nil {
		return d, nil
	}
	t, p, err := r.accept(c)
	d.Peer = p
	if err == nil && t != nil {
		if d.Grants, err = r.readGrants(t, p); err == nil {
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
	return d, r.register(a)
}

// DialData is like Dial, for a data connection, and presents grants. It never closes c: the caller
// must do so when ctx ends or its own deadline passes.
func (r *Ring) DialData(ctx context.Context, c net.Conn, name string, grants ...*pb.Grant) (*Data, error) {
	d := &Data{In: c, End: func() {}}
	if r.plainTo(name) {
		return d, nil
	}
	t, err := r.dial(ctx, c, expectName(name))
	if err != nil {
		return nil, dialError(c, name, err)
	}
	if err := showGrants(t, grants); err != nil {
		return nil, fmt.Errorf("connection to %s failed after the TLS handshake: %w", name, err)
	}
	if _, err := t.Read(make([]byte, 1)); err != nil {
		return nil, fmt.Errorf("connection to %s failed after the TLS handshake: %w", name, err)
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
