// This file joins a cluster with a token, and rotates a machine's key.

package client

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Join registers a key with a cluster, using a ticket that is not used up. On success the ring
// holds the cluster's key list. Join is idempotent for the same key.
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
			return nil, status.Errorf(status.Unavailable, "no metadata node admitted %s: %w", name, errors.Join(errs...))
		}
	}
}

// JoinHere registers a key through a metadata node on this machine, whose administrator has given
// this user access to its local socket.
func JoinHere(ctx context.Context, keys *keyring.Ring, addr string) (rep *pb.JoinReply, err error) {
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithNoProxy(), grpc.WithContextDialer(keyring.DialOperators), grpc.WithTransportCredentials((*keyring.Ring)(nil).Credentials("")))
	if err != nil {
		return nil, status.Errorf(status.Invalid, "%q is not a valid metadata node address: %w", addr, err)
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
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithNoProxy(), grpc.WithContextDialer(link.DialControl), grpc.WithTransportCredentials(keys.TicketCredentials(t)))
	if err != nil {
		return nil, status.Errorf(status.Invalid, "%q is not a valid metadata node address: %w", addr, err)
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	rep, err = pb.NewMetaClient(conn).Join(ctx, &pb.JoinRequest{Name: name, Secret: t.Secret, ApiToken: keys.InMemory()})
	if err != nil {
		return nil, err
	}
	return rep, status.New(status.Kind(rep.Status), rep.Detail)
}

// ChangeKey rotates this client's key without breaking any connection. After an interruption it
// resumes where it stopped.
func (c *Client) ChangeKey(ctx context.Context) error { return c.replaceKey(ctx, 0) }

// AddKey registers an additional key under this client's identity.
func (c *Client) AddKey(ctx context.Context, key []byte) error { return c.AddKeyFor(ctx, key, 0) }

// AddKeyFor is like AddKey, but the key expires after the given number of seconds at the latest.
func (c *Client) AddKeyFor(ctx context.Context, key []byte, seconds int64) error {
	return c.changeKey(ctx, &pb.ChangeKeyRequest{Key: key, ValidSeconds: seconds})
}

// replaceKey rotates the key, and keeps both keys valid for the duration both. That gives a
// metadata node time to sign again what it signed with the old key.
func (c *Client) replaceKey(ctx context.Context, both time.Duration) error {
	next, err := c.cfg.Keys.Next()
	if err != nil {
		return err
	}
	if err := c.AddKey(ctx, next); err != nil {
		return err
	}
	if err := c.cfg.Keys.TakeNext(); err != nil {
		return err
	}
	linux.Sleep(ctx, both)
	// This call uses the new key, which proves that the old one is no longer needed.
	return c.changeKey(ctx, &pb.ChangeKeyRequest{})
}

// changeKey uses fresh connections, because the client's own may use a replaced key, which cannot
// authorize another.
func (c *Client) changeKey(ctx context.Context, req *pb.ChangeKeyRequest) (err error) {
	cfg := c.cfg
	cfg.Addrs = c.addrs()
	fresh := New(cfg)
	defer func() { err = errors.Join(err, fresh.Close()) }()
	return fresh.ask(ctx, waitTimeout, func(ctx context.Context, m pb.MetaClient) (status.Kind, string, string, error) {
		rep, err := m.ChangeKey(ctx, req)
		if err == nil {
			err = c.cfg.Keys.Update(rep.Trust)
		}
		return status.Kind(rep.GetStatus()), rep.GetDetail(), "", err
	})
}

// Lifetime of a machine's key, and the interval at which its age is checked.
const (
	keyAge  = 30 * 24 * time.Hour
	keyLook = time.Hour

	bothKeys = 30 * time.Second // many heartbeats
)

// keepKey rotates the key if it is old.
func (c *Client) keepKey(ctx context.Context, both time.Duration) error {
	if age, err := c.cfg.Keys.Age(); err != nil || age <= keyAge || !c.cfg.Keys.Listed() {
		return err
	}
	return c.replaceKey(ctx, both)
}

// KeepKey rotates this client's key whenever it is old, until ctx ends. It also saves the trust list if that
// has failed before, and lists its failures in retries.
func (c *Client) KeepKey(ctx context.Context, log *slog.Logger, retries *retry.Set) {
	for wait := time.Minute; ; wait = keyLook { // wait first, to stay out of a cluster's startup
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return
		}
		err := c.cfg.Keys.Update(nil)
		if retries.Remember(retry.Work{Kind: "trust-list"}, err); err != nil {
			log.Warn("this machine's trust list is only in memory: free space on its disk, or repair it", "err", err)
		}
		err = c.keepKey(ctx, bothKeys)
		if retries.Remember(retry.Work{Kind: "machine-key"}, err); err != nil && ctx.Err() == nil {
			log.Warn("cannot rotate this machine's key; keeping the old one for now", "err", err)
		}
	}
}
