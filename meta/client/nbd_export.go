package client

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file implements the handshake with which hosts export volumes to other machines, on the port
// of their control service:
//
//	1 mutual TLS; the client requests ExportProtocol (ALPN)
//	2 client: length (4 bytes), AttachVolumeRequest: the volume, and the client's name or a ticket
//	3 host:   length (4 bytes), HostReply: whether the host accepts
//	4 NBD, beginning with the server's greeting

// ExportProtocol is the ALPN name of the export protocol.
const ExportProtocol = "cairn-nbd/1"

// maxHello is the size limit of the messages before NBD.
const maxHello = 16 << 10

// DialExport opens a connection to a host for a volume that is attached there for client. The
// returned connection speaks NBD. Closing it skips the TLS close notification, which could block.
func (c *Client) DialExport(ctx context.Context, h *pb.Host, volume, client string) (net.Conn, error) {
	return c.dialExport(ctx, h, &pb.AttachVolumeRequest{Volume: volume, Client: client})
}

// DialBorrowed is DialExport for a volume that the caller has borrowed from the host. The ticket is
// from the host's pb.BorrowReply.
func (c *Client) DialBorrowed(ctx context.Context, h *pb.Host, volume, ticket string) (net.Conn, error) {
	return c.dialExport(ctx, h, &pb.AttachVolumeRequest{Volume: volume, Ticket: ticket})
}

func (c *Client) dialExport(ctx context.Context, h *pb.Host, hello *pb.AttachVolumeRequest) (net.Conn, error) {
	nc, err := link.Dialer{}.Dial(ctx, h.ControlAddr)
	if err != nil {
		return nil, err
	}
	if nc, err = c.keys.DialFor(ctx, nc, keyring.HostName(h.Name), ExportProtocol); err != nil {
		return nil, err
	}
	nc = abruptConn{nc}
	stop := context.AfterFunc(ctx, func() { _ = nc.Close() }) // unblocks the handshake
	rep := &pb.HostReply{}
	err = errors.Join(writeHello(nc, hello), readHello(nc, rep))
	if !stop() {
		err = errors.Join(err, ctx.Err())
	}
	if err == nil {
		err = status.New(status.Kind(rep.Status), rep.Detail)
	}
	if err != nil {
		return nil, errors.Join(err, nc.Close())
	}
	return nc, nil
}

// abruptConn is a TLS connection whose Close closes the underlying socket immediately.
type abruptConn struct{ net.Conn }

// Close implements net.Conn.
func (q abruptConn) Close() error {
	if t, is := q.Conn.(interface{ NetConn() net.Conn }); is {
		return t.NetConn().Close()
	}
	return q.Conn.Close()
}

// ReadExportHello is the host's side of DialExport.
func ReadExportHello(nc net.Conn) (*pb.AttachVolumeRequest, error) {
	r := &pb.AttachVolumeRequest{}
	if err := readHello(nc, r); err != nil {
		return nil, err
	}
	return r, nil
}

// AnswerExportHello accepts the export if why is nil, and otherwise refuses it with that error.
func AnswerExportHello(nc net.Conn, why error) error {
	rep := &pb.HostReply{}
	if why != nil {
		rep.Status, rep.Detail = uint32(status.Of(why)), why.Error()
	}
	return errors.Join(writeHello(nc, rep), nc.SetDeadline(time.Time{}))
}

func writeHello(to io.Writer, m proto.Message) error {
	b, err := proto.Marshal(m)
	if err != nil {
		return err
	}
	_, err = to.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(b))), b...))
	return err
}

func readHello(from io.Reader, m proto.Message) error {
	var size [4]byte
	if _, err := io.ReadFull(from, size[:]); err != nil {
		return status.Errorf(status.Unavailable, "the peer closed the connection: %w", err)
	}
	n := binary.BigEndian.Uint32(size[:])
	if n > maxHello {
		return status.Errorf(status.TooBig, "a greeting of %d bytes is over the limit of %d", n, maxHello)
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(from, b); err != nil {
		return err
	}
	if err := proto.Unmarshal(b, m); err != nil {
		return status.Errorf(status.Invalid, "the peer does not speak this protocol: %w", err)
	}
	return nil
}
