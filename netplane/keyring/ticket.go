package keyring

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/base64"
	"net"
	"strings"

	"google.golang.org/grpc/credentials"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// ticketPrefix begins a ticket, so that one is recognised in a log.
const ticketPrefix = "cairn-join-2-"

// doorKey is how much of a node's key a ticket has: too much for anybody to find another
// key that begins so.
const doorKey = 16

// NewTicket makes a ticket for a name with a new secret; nodes are the cluster's.
func NewTicket(name string, nodes []*pb.NodeReply) *pb.Ticket {
	t := &pb.Ticket{Name: name, Secret: make([]byte, 24)}
	_, _ = rand.Read(t.Secret) // never fails
	for _, n := range nodes {
		if len(n.Key) > doorKey {
			t.Doors = append(t.Doors, &pb.Door{Addr: n.Addr, Key: n.Key[:doorKey]})
		}
	}
	return t
}

// WriteTicket returns a ticket as people pass it on.
func WriteTicket(t *pb.Ticket) (string, error) {
	b, err := proto.Marshal(t)
	return ticketPrefix + base64.RawURLEncoding.EncodeToString(b), err
}

// IsTicket reports whether a join token is one. Older ones are a secret and no more.
func IsTicket(s string) bool { return strings.HasPrefix(strings.TrimSpace(s), ticketPrefix) }

// ReadTicket undoes WriteTicket.
func ReadTicket(s string) (*pb.Ticket, error) {
	t := &pb.Ticket{}
	b, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(strings.TrimSpace(s), ticketPrefix))
	if err == nil {
		err = proto.Unmarshal(b, t)
	}
	if err != nil || !IsTicket(s) || len(t.Doors) == 0 || len(t.Secret) == 0 {
		return nil, status.Errorf(status.Invalid, "this is no join token, or not all of it: copy the whole line that begins with %s", ticketPrefix)
	}
	return t, nil
}

// TicketCredentials are for a call to a node that a ticket names. The node proves first
// that it is that one.
func (r *Ring) TicketCredentials(t *pb.Ticket) credentials.TransportCredentials {
	return &ticketCredentials{grpcCredentials{r: r}, t}
}

type ticketCredentials struct {
	grpcCredentials
	t *pb.Ticket
}

// ClientHandshake implements credentials.TransportCredentials.
func (g *ticketCredentials) ClientHandshake(ctx context.Context, _ string, c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	t, err := g.r.dial(ctx, c, func(_ Peer, cs tls.ConnectionState) error {
		for key := range lineage(cs) { // the node may have changed its key since
			for _, d := range g.t.Doors {
				if len(d.Key) >= doorKey && bytes.HasPrefix(key[:], d.Key) {
					return nil
				}
			}
		}
		return status.Errorf(status.Permission, "it is not the cluster that the token is from")
	})
	return t, authInfo{}, err
}

// Clone implements credentials.TransportCredentials.
func (g *ticketCredentials) Clone() credentials.TransportCredentials {
	c := *g
	return &c
}
