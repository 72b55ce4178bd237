// This file has the steps that joining hosts and metadata nodes share.

package join

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// readToken reads a token of `cairn KIND token`, where kind is "host" or "meta".
func readToken(token, kind string) (*pb.Ticket, error) {
	if strings.HasPrefix(token, config.JoinTokenPrefix) && !keyring.IsTicket(token) {
		return nil, status.Errorf(status.Unsupported, "this token is from a cluster without authentication, and does not name its metadata nodes: "+
			"run `cairn secure` there and create a new token, or write host.toml by hand with this one as join_token")
	}
	t, err := keyring.ReadTicket(token)
	if err == nil && !strings.HasPrefix(t.Name, kind+"/") {
		err = status.Errorf(status.Invalid, "this token is not for a %s: `cairn %s token` creates one", strings.Replace(kind, "meta", "metadata node", 1), kind)
	}
	return t, err
}

// chooseName returns the given name, the token's, or else the machine's with a prefix.
func chooseName(given string, t *pb.Ticket, prefix string) (string, error) {
	_, returning, _ := strings.Cut(t.Name, "/")
	if given != "" && returning != "" && given != returning {
		return "", status.Errorf(status.Invalid, "this token is for %s, not %s: leave out --name", returning, given)
	}
	if name := cmp.Or(given, returning); name != "" {
		return name, nil
	}
	name, err := os.Hostname()
	name, _, _ = strings.Cut(name, ".")
	return prefix + strings.TrimPrefix(name, prefix), err
}

// checkRepeated refuses a name or an address that differs from what an earlier run has configured.
func checkRepeated(name, configured, address, listens string) (err error) {
	if name != "" && name != configured {
		return status.Errorf(status.Conflict, "this machine has already used the token as %s, and names are permanent: leave out --name", configured)
	}
	if address == "" {
		return nil
	}
	if address, err = config.MachineAddress(address); err != nil || address == config.MachineOf(listens) {
		return err
	}
	return status.Errorf(status.Conflict, "this machine has already used the token with the address %s: leave out --address, or run `cairn host set-address %s` first", config.MachineOf(listens), ids.ShellWord(address))
}

const leaveLoopback = "run `cairn host set-address ADDRESS` on the cluster's machine, and create a new token"

// chooseAddress checks the given address, or returns the one that reaches the token's cluster.
func chooseAddress(given string, t *pb.Ticket) (string, error) {
	door := link.SplitAddrs(t.Doors[0].Addr)[0]
	if given == "" {
		address, err := addressTowards(door)
		if err != nil {
			return "", status.Errorf(status.Unavailable, "this machine has no route to metadata node %s: check the network, or give --address (%w)", door, err)
		}
		return address, nil
	}
	address, err := config.MachineAddress(given)
	if err != nil {
		return "", err
	}
	switch own, cluster := resolvesToLoopback(address), resolvesToLoopback(config.MachineOf(door)); {
	case cluster && !own:
		return "", status.Errorf(status.Conflict, "the cluster listens only on loopback (%s): %s", door, leaveLoopback)
	case own && !cluster:
		return "", errLoopback(address, door)
	}
	return address, nil
}

func errLoopback(address, peer string) error {
	return status.Errorf(status.Conflict, "%s is a loopback address here, which %s cannot reach: give this machine's network address", address, peer)
}

func resolvesToLoopback(address string) bool {
	ip, err := net.ResolveIPAddr("ip", address)
	return err == nil && ip.IP.IsLoopback()
}

// addressTowards returns the address from which this machine reaches a node. It sends nothing.
func addressTowards(addr string) (string, error) {
	c, err := net.Dial("udp", addr)
	if err != nil {
		return "", err
	}
	ip, _, err := net.SplitHostPort(c.LocalAddr().String())
	return ip, errors.Join(err, c.Close())
}

// enroll enrolls the identity in a staging directory under a name such as host/host-4, and returns
// a client that uses it.
func enroll(ctx context.Context, staging string, t *pb.Ticket, name string) (*client.Client, *pb.JoinReply, error) {
	ctx, cancel := context.WithTimeout(ctx, askWait)
	defer cancel()
	if err := keyring.Return(staging, t); err != nil {
		return nil, nil, err
	}
	keys, err := keyring.Open(staging)
	if err != nil {
		return nil, nil, err
	}
	if keys.Listed() && keys.Name() != name {
		return nil, nil, status.Errorf(status.Conflict, "this machine has already used the token as %s: give that --name again, or use a new token", filepath.Base(keys.Name()))
	}
	rep, err := client.Join(ctx, keys, t, name)
	switch k := status.Of(err); {
	case err == nil:
		return client.New(client.Config{Addrs: rep.Meta, Who: filepath.Base(name), Keys: keys, GiveUp: askWait}), rep, nil
	case k == status.Unavailable && isLoopback(t.Doors[0].Addr):
		err = fmt.Errorf("%w; the token names a loopback address: %s", err, leaveLoopback)
	case k == status.Unavailable:
		err = fmt.Errorf("%w; check the firewall, and create a new token if the metadata nodes have changed", err)
	case (k == status.Exists || k == status.Permission) && !keys.Listed(): // the cluster has not accepted this key
		if k == status.Exists && t.Name != name {
			err = fmt.Errorf("%w; --name gives this machine another name", err)
		}
		err = errors.Join(err, os.RemoveAll(staging))
	}
	return nil, nil, err
}

// placeIdentity moves a staged identity into place, unless that has been done.
func (m *Machine) placeIdentity(staging, identity string) error {
	if keyring.ListIn(staging) == nil {
		return nil
	}
	if err := m.rename(identity); err != nil {
		return err
	}
	return linux.Rename(staging, identity)
}

func errSameName(name string) error {
	return status.Errorf(status.Conflict, "a machine's host and its metadata node cannot both be named %s: choose another --name", name)
}
