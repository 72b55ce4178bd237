package client

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Join gives a key its place in a cluster, for a ticket that nobody has used up. The ring
// has the cluster's list afterwards. Asking again with the same key is fine.
func Join(ctx context.Context, keys *keyring.Ring, t *pb.Ticket, name string) (*pb.JoinReply, error) {
	timeouts := map[string]int{}
	for {
		var errs []error
		for _, d := range t.Doors {
			rep, err := joinAt(ctx, keys, t, d.Addr, name, backedOff(waitTimeout, timeouts[d.Addr]))
			if err == nil {
				return rep, keys.Update(rep.Trust)
			}
			if k := status.Of(err); k != status.Unavailable && k != status.Timeout && k != status.Unknown {
				return nil, err
			}
			if status.Of(err) == status.Timeout {
				timeouts[d.Addr]++
			}
			errs = append(errs, err)
		}
		select {
		case <-time.After(roundPause):
		case <-ctx.Done():
			return nil, status.Errorf(status.Unavailable, "no metadata node lets %s in: %w", name, errors.Join(errs...))
		}
	}
}

// JoinHere gives a key a place in the cluster of a metadata node on this machine, whose
// administrator has let this user in.
func JoinHere(ctx context.Context, keys *keyring.Ring, addr string) (rep *pb.JoinReply, err error) {
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithNoProxy(), grpc.WithContextDialer(keyring.DialOperators), grpc.WithTransportCredentials((*keyring.Ring)(nil).Credentials("")))
	if err != nil {
		return nil, status.Errorf(status.Invalid, "%q is not an address of a metadata node: %w", addr, err)
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	for {
		rep, err = pb.NewMetaClient(conn).Join(ctx, &pb.JoinRequest{Key: keys.Key()})
		if err == nil {
			err = status.New(status.Kind(rep.Status), rep.Detail)
		}
		switch {
		case err == nil:
			return rep, keys.Update(rep.Trust)
		case status.Of(err) != status.Unavailable || ctx.Err() != nil:
			return nil, err
		}
		linux.Sleep(ctx, roundPause)
	}
}

func joinAt(ctx context.Context, keys *keyring.Ring, t *pb.Ticket, addr, name string, timeout time.Duration) (rep *pb.JoinReply, err error) {
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithNoProxy(), grpc.WithContextDialer(link.Dialer{}.Dial), grpc.WithTransportCredentials(keys.TicketCredentials(t)))
	if err != nil {
		return nil, status.Errorf(status.Invalid, "%q is not an address of a metadata node: %w", addr, err)
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	rep, err = pb.NewMetaClient(conn).Join(ctx, &pb.JoinRequest{Name: name, Secret: t.Secret})
	if err != nil {
		return nil, err
	}
	return rep, status.New(status.Kind(rep.Status), rep.Detail)
}

// ChangeKey gives this client's place in the cluster to a new key, without cutting any
// connection. It goes on where it was interrupted.
func (c *Client) ChangeKey(ctx context.Context) error { return c.replaceKey(ctx, 0) }

// AddKey gives another key the place that this client's has, beside it.
func (c *Client) AddKey(ctx context.Context, key []byte) error { return c.changeKey(ctx, key) }

// replaceKey keeps both keys for a while, if it may take its time: what a metadata node
// has signed with the old one is signed anew by then.
func (c *Client) replaceKey(ctx context.Context, both time.Duration) error {
	next, err := c.cfg.Keys.Next()
	if err != nil {
		return err
	}
	if err := c.changeKey(ctx, next); err != nil {
		return err
	}
	if err := c.cfg.Keys.TakeNext(); err != nil {
		return err
	}
	linux.Sleep(ctx, both)
	// Over the new key: that it is in use is the proof that the old one is not needed.
	return c.changeKey(ctx, nil)
}

// changeKey asks over connections of its own: the client's may be of a key that was replaced,
// which gives nobody a place.
func (c *Client) changeKey(ctx context.Context, key []byte) (err error) {
	cfg := c.cfg
	cfg.Addrs = c.addrs()
	fresh := New(cfg)
	defer func() { err = errors.Join(err, fresh.Close()) }()
	return fresh.ask(ctx, waitTimeout, func(ctx context.Context, m pb.MetaClient) (status.Kind, string, string, error) {
		rep, err := m.ChangeKey(ctx, &pb.ChangeKeyRequest{Key: key})
		if err == nil {
			err = c.cfg.Keys.Update(rep.Trust)
		}
		return status.Kind(rep.GetStatus()), rep.GetDetail(), "", err
	})
}

// How often a machine takes a new key, and looks whether it is time.
const (
	keyAge  = 30 * 24 * time.Hour
	keyLook = time.Hour

	bothKeys = 30 * time.Second // many heartbeats
)

// keepKey changes the key if it is old.
func (c *Client) keepKey(ctx context.Context, both time.Duration) error {
	if age, err := c.cfg.Keys.Age(); err != nil || age <= keyAge || !c.cfg.Keys.Listed() {
		return err
	}
	return c.replaceKey(ctx, both)
}

// KeepKey changes this client's key when it is old, until ctx ends.
func (c *Client) KeepKey(ctx context.Context, log *slog.Logger) {
	for wait := time.Minute; ; wait = keyLook { // not while a cluster starts
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return
		}
		if err := c.keepKey(ctx, bothKeys); err != nil && ctx.Err() == nil {
			log.Warn("this machine keeps its old key for now", "err", err)
		}
	}
}
