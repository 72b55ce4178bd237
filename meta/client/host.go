// This file looks up hosts and calls their control service.

package client

import (
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	downWait   = 3 * time.Second        // timeout for a host that is known to be down
	unusedWait = 9 * time.Second        // longer than a host observes its clients
	probeAfter = 250 * time.Millisecond // a call that takes longer may have met a hung host
)

// VMs returns the definitions of all VMs.
func (c *Client) VMs(ctx context.Context) ([]*pb.VM, error) {
	rep, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vms{Vms: true}})
	return rep.GetVms(), err
}

// Hosts returns the cluster's hosts, as the metadata leader sees them.
func (c *Client) Hosts(ctx context.Context) ([]*pb.HostState, error) {
	rep, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}})
	if err != nil {
		return nil, err
	}
	return rep.Hosts, nil
}

// Host returns the named host.
func (c *Client) Host(ctx context.Context, name string) (*pb.HostState, error) {
	hosts, err := c.Hosts(ctx)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(hosts, func(h *pb.HostState) bool { return h.Host.Name == name })
	if i < 0 {
		return nil, status.Errorf(status.NotFound, "there is no host %q: `cairn host ls` lists them", name)
	}
	return hosts[i], nil
}

// Volume returns the named volume.
func (c *Client) Volume(ctx context.Context, name string) (*pb.Volume, error) {
	rep, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: name}})
	if err != nil {
		return nil, err
	}
	if len(rep.Volumes) != 1 {
		return nil, status.Errorf(status.NotFound, "there is no volume %q: `cairn volume ls` lists them", name)
	}
	return rep.Volumes[0], nil
}

// HostCall is a method of the host control service, such as pb.HostControlClient.StopVM.
type HostCall[Q any, R comparable] func(pb.HostControlClient, context.Context, Q, ...grpc.CallOption) (R, error)

// TellHost is like OnHost but discards the reply.
func TellHost[Q any, R comparable](ctx context.Context, c *Client, host string, call HostCall[Q, R], q Q) error {
	_, err := OnHost(ctx, c, host, call, q)
	return err
}

// OnHost calls the named host. If the host refuses, OnHost returns the reply together with the
// error. An error without a reply means that the host did not respond.
func OnHost[Q any, R comparable](ctx context.Context, c *Client, host string, call HostCall[Q, R], q Q) (r R, err error) {
	h, err := c.Host(ctx, host)
	if err != nil {
		return r, err
	}
	if h.Up {
		return CallHost(ctx, c, h.Host, call, q)
	}
	ctx, cancel := context.WithTimeout(ctx, downWait) // it may respond although its heartbeats are lost
	defer cancel()
	r, err = CallHost(ctx, c, h.Host, call, q)
	var silence R
	if k := status.Of(err); r == silence && (k == status.Unavailable || k == status.Timeout) {
		return r, status.Errorf(status.Unavailable, "host %s is down and does not respond at %s: see `cairn status` for details", host, h.Host.ControlAddr)
	}
	return r, err
}

// CallHost makes one call to a host whose address is known.
func CallHost[Q any, R comparable](ctx context.Context, c *Client, h *pb.Host, call HostCall[Q, R], q Q) (r R, err error) {
	conn, err := c.DialHost(h)
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	return AskHost(ctx, h, conn, call, q)
}

// DialHost returns a connection for several calls to a host, which connects on first use. It
// ignores proxy settings in the environment, which are meant for external destinations and do not
// reach the cluster's machines.
func (c *Client) DialHost(h *pb.Host) (*grpc.ClientConn, error) {
	return c.newConn(h.ControlAddr, grpc.WithContextDialer(c.dial), grpc.WithTransportCredentials(c.keys.Credentials(keyring.HostName(h.Name))),
		grpc.WithUnaryInterceptor(c.givingCall(h.Name)), grpc.WithStreamInterceptor(c.givingStream(h.Name)))
}

// A call that a host refuses as beyond the caller's share is tried again.
const (
	busyTries = 20
	busyPause = 250 * time.Millisecond
)

func overShare(err error) bool { return err != nil && share.IsRefusal(err.Error()) }

// AskHost makes one call over a connection from DialHost.
func AskHost[Q any, R comparable](ctx context.Context, h *pb.Host, conn *grpc.ClientConn, call HostCall[Q, R], q Q) (R, error) {
	r, err := call(pb.NewHostControlClient(conn), ctx, q)
	for tries := 1; overShare(err); tries++ { // the call has had no effect
		refusal := status.Errorf(status.Unavailable, "on host %s, %s", h.Name, gstatus.Convert(err).Message())
		if tries == busyTries || linux.Sleep(ctx, busyPause) != nil {
			return r, refusal
		}
		if r, err = call(pb.NewHostControlClient(conn), ctx, q); err != nil && ctx.Err() != nil {
			return r, refusal
		}
	}
	if err == nil && giveAgain(q, r) {
		r, err = call(pb.NewHostControlClient(conn), ctx, q)
	}
	switch k := status.Of(err); k {
	case status.Permission:
		return r, status.New(k, gstatus.Convert(err).Message())
	case status.Unavailable:
		return r, status.Errorf(k, "host %s at %s does not respond: is it up?", h.Name, h.ControlAddr)
	case status.Timeout:
		return r, status.Errorf(k, "host %s at %s did not respond in time: its process may be hung; see `cairn status` for details", h.Name, h.ControlAddr)
	}
	if said, ok := any(r).(reason.Reply); ok && err == nil {
		err = reason.FromReply(said)
	}
	return r, err
}

// Unused returns status.Held if a client has a volume, or one of its snapshots, open on the
// given host, or on any host if host is "". A host that does not respond counts as having no
// clients, but one that refuses the question as beyond the caller's share does not.
func (c *Client) Unused(ctx context.Context, volume, host string) error {
	hosts, err := c.Hosts(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, unusedWait)
	defer cancel()
	answers := make(chan error)
	asked := 0
	for _, h := range hosts {
		if !h.Up || host != "" && h.Host.Name != host {
			continue
		}
		asked++
		go func() {
			answers <- whileAlive(ctx, func(ctx context.Context) error {
				_, err := CallHost(ctx, c, h.Host, pb.HostControlClient.UnusedVolume, &pb.VolumeRef{Volume: volume})
				return err
			}, func(ctx context.Context) error {
				_, err := CallHost(ctx, c, h.Host, pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
				return err
			})
		}()
	}
	for range asked {
		if aerr := <-answers; status.Of(aerr) == status.Held || err == nil && overShare(aerr) {
			err = aerr
		}
	}
	return err
}

// whileAlive makes a call that may take long, and gives it up if the host fails a probe. A quick call
// needs no probe, whose cost grows with the number of the host's volumes. A host that refuses the
// probe as beyond the caller's share is alive, and is probably delaying the call for the same reason.
func whileAlive(ctx context.Context, call, probe func(context.Context) error) error {
	ctx, giveUp := context.WithCancelCause(ctx)
	defer giveUp(nil)
	slow := time.AfterFunc(probeAfter, func() {
		alive, cancel := context.WithTimeout(ctx, downWait)
		defer cancel()
		if err := probe(alive); err != nil {
			giveUp(err)
		}
	})
	defer slow.Stop()
	err := call(ctx)
	if cause := context.Cause(ctx); err != nil && status.Of(err) != status.Held && overShare(cause) {
		return cause
	}
	return err
}
