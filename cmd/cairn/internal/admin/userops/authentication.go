// This file enables authentication on a running cluster without cutting off its clients.

package userops

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/netplane/resolve"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	reconnectPoll = 500 * time.Millisecond
	// reconnectSettle is the time that unauthenticated clients get to reconnect, so that they are
	// detected.
	reconnectSettle = 2 * time.Second
)

// SetAuthentication changes the cluster's mode of authentication.
type SetAuthentication struct {
	request.Acts

	Mode      string `json:"mode" enum:"accept,require" doc:"whether connections without a credential are accepted or rejected"`
	Reconnect bool   `json:"reconnect,omitempty" flag:"reconnect" doc:"close unauthenticated connections, one machine at a time, and wait until none is left"`
}

// SetMode sets the authentication mode, accept or require. A cluster without authentication gets
// its trust list when it enters accept. With r.Reconnect, SetMode also closes the unauthenticated
// connections and waits until they are gone.
func (s SecurityService) SetMode(ctx context.Context, r SetAuthentication) (*pb.Trust, error) {
	switch {
	case r.Mode == "":
		return nil, status.Errorf(status.Invalid, "mode is missing: use accept or require")
	case r.Reconnect && r.Mode != keyring.Require:
		return s.reconnect(ctx, r.Mode)
	case !r.Reconnect && r.Mode == keyring.Require:
		if err := s.prepareRequire(ctx); err != nil {
			return nil, err
		}
	}
	return s.changeTrust(ctx, &pb.ChangeTrust{Mode: r.Mode, Reconnect: r.Reconnect})
}

func (s SecurityService) changeTrust(ctx context.Context, op *pb.ChangeTrust) (*pb.Trust, error) {
	if err := s.Do(ctx, &pb.Command{Op: &pb.Command_ChangeTrust{ChangeTrust: op}}); err != nil {
		return nil, err
	}
	t, _, err := s.Trust(ctx)
	if err != nil {
		return nil, err
	}
	return t, s.awaitTrust(ctx, t.Number)
}

// prepareRequire makes the cluster's daemons reconnect with their credentials. It fails while any
// other client is connected without one.
func (s SecurityService) prepareRequire(ctx context.Context) error {
	trust, _, err := s.Trust(ctx)
	if err != nil {
		return err
	}
	if trust == nil {
		return status.Errorf(status.Held, "no machine has a credential yet: run `cairn secure` first, which registers every machine without disconnecting any")
	}
	conns, err := s.keylessConns(ctx)
	if err != nil || len(conns) == 0 {
		return err
	}
	if clients := slices.DeleteFunc(conns, func(c keylessConn) bool { return c.internal }); len(clients) > 0 {
		return errCutOff(clients) // checked before the reconnect, which would interrupt their work
	}
	if _, err := s.reconnect(ctx, ""); err != nil {
		return err
	}
	if err := linux.Sleep(ctx, reconnectSettle); err != nil {
		return err
	}
	if conns, err = s.keylessConns(ctx); err != nil || len(conns) == 0 {
		return err
	}
	return errCutOff(conns)
}

func errCutOff(conns []keylessConn) error {
	var who []string
	for _, c := range conns {
		who = append(who, fmt.Sprintf("%s (%s, to %s)", c.who, c.from, c.to))
	}
	const most = 5
	if n := len(who) - most; n > 0 {
		who = append(who[:most], fmt.Sprintf("and %d more", n))
	}
	return status.Errorf(status.Held, "these clients are connected without a credential and would be cut off: %s. Give each user and "+
		"program a credential with `cairn user add` and `cairn login`, restart it, then retry. If an address "+
		"belongs to a machine of the cluster, run `cairn secure --reconnect` first", strings.Join(who, "; "))
}

// reconnect closes the unauthenticated connections and waits until they are gone.
func (s SecurityService) reconnect(ctx context.Context, mode string) (*pb.Trust, error) {
	t, err := s.changeTrust(ctx, &pb.ChangeTrust{Mode: mode, Reconnect: true})
	if err != nil {
		return nil, err
	}
	left, err := s.keylessConns(ctx)
	if err != nil || len(left) == 0 {
		return t, err
	}
	wait := keyring.ReconnectTime(t)
	s.Say("the machines are reconnecting with their credentials, one at a time; this takes up to %v", wait)
	for end := time.Now().Add(wait + trustPropagationWait); len(left) > 0 && time.Now().Before(end); {
		if err := linux.Sleep(ctx, reconnectPoll); err != nil {
			return nil, err
		}
		now, err := s.keylessConns(ctx)
		if err != nil { // this command's own connection may just have been closed
			continue
		}
		left = slices.DeleteFunc(left, func(old keylessConn) bool {
			return !slices.ContainsFunc(now, func(c keylessConn) bool { return c.from == old.from && c.to == old.to })
		})
	}
	if len(left) > 0 {
		return nil, status.Errorf(status.Timeout, "%s did not close its unauthenticated connections in time: check it with `cairn status`, then retry", left[0].to)
	}
	return t, nil
}

// keylessConn is an open connection that has presented no credential.
type keylessConn struct {
	from, to string // the client's address and the daemon's name
	who      string // the client's identity, as far as it is known
	internal bool   // the client is probably one of the cluster's daemons
}

// keylessConns lists the unauthenticated connections of all metadata nodes and hosts.
func (s SecurityService) keylessConns(ctx context.Context) (out []keylessConn, err error) {
	nodes, err := s.Meta.Members(ctx)
	if err != nil {
		return nil, err
	}
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return nil, err
	}
	machines := machinesByIP(ctx, nodes, hosts)
	add := func(to string, plain []string) {
		for _, p := range plain {
			out = append(out, describeKeyless(p, to, machines))
		}
	}
	for _, n := range nodes {
		add(n.Name, n.Plain)
	}
	for _, h := range hosts {
		rep, err := metaclient.CallHost(ctx, s.Meta, h.Host, pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
		if err != nil {
			return nil, err
		}
		add(h.Host.Name, rep.Plain)
	}
	return out, nil
}

// machinesByIP maps each IP address of the cluster's machines to a daemon's name.
func machinesByIP(ctx context.Context, nodes []*pb.NodeReply, hosts []*pb.HostState) map[string]string {
	out := map[string]string{}
	add := func(name string, addrs ...string) {
		for _, addr := range link.SplitAddrs(strings.Join(addrs, ",")) {
			host, _, _ := net.SplitHostPort(addr)
			ips, _ := resolve.Host(ctx, host) // on failure, its connections are identified by address
			for _, ip := range ips {
				out[ip.String()] = name
			}
		}
	}
	for _, n := range nodes {
		add(n.Name, n.Addr, n.RaftAddr)
	}
	for _, h := range hosts {
		add(h.Host.Name, h.Host.ControlAddr, h.Host.DataAddr)
	}
	return out
}

// describeKeyless interprets an entry of keyring.Ring.Plain.
func describeKeyless(entry, to string, machines map[string]string) keylessConn {
	from, claimed, _ := strings.Cut(entry, " ")
	ip, _, _ := net.SplitHostPort(from)
	c := keylessConn{from: from, to: to, who: claimed}
	machine, known := machines[ip]
	isUser := strings.Contains(claimed, "@") // commands identify as user@machine, daemons by their name
	c.internal = !isUser && (known || net.ParseIP(ip).IsLoopback())
	switch {
	case claimed != "":
	case known:
		c.who = "a program on the machine of " + machine
	default:
		c.who = "a program on " + ip
	}
	return c
}
