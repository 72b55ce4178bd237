package config

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os/user"
	"slices"
	"strconv"
	"strings"

	nbdserver "github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/proto/ids"
)

// NBDServer holds a host's NBD settings other than the socket's path:
//
//	nbd_mode    = "0660"            # of the socket
//	nbd_owner   = "libvirt-qemu"    # name or number; default: the daemon's user
//	nbd_group   = "kvm"
//	nbd_default = "boot"            # the export for a client that names none
//
//	[nbd_tcp]
//	listen = "10.0.0.1:10809"
//	cert = "/etc/cairn/nbd.pem"     # all three are required beyond loopback
//	key  = "/etc/cairn/nbd-key.pem"
//	ca   = "/etc/cairn/clients.pem"
//
//	[[nbd_tcp.client]]              # grants access over TCP; other clients have none
//	name      = "vmhost-7.example"  # from the certificate: CN, DNS, URI or mail name; or "*"
//	volumes   = ["db", "tenant-a.*"]
//	read_only = false
type NBDServer struct {
	NBDMode    string      `toml:"nbd_mode,omitempty"`
	NBDOwner   string      `toml:"nbd_owner,omitempty"`
	NBDGroup   string      `toml:"nbd_group,omitempty"`
	NBDDefault string      `toml:"nbd_default,omitempty"`
	NBDTCP     *NBDOverTCP `toml:"nbd_tcp,omitempty"`
}

type NBDOverTCP struct {
	Listen  string      `toml:"listen"`
	Cert    string      `toml:"cert,omitempty"`
	Key     string      `toml:"key,omitempty"`
	CA      string      `toml:"ca,omitempty"`
	Clients []NBDClient `toml:"client,omitempty"`
}

type NBDClient struct {
	Name     string   `toml:"name"`
	Volumes  []string `toml:"volumes"`
	ReadOnly bool     `toml:"read_only,omitempty"`
}

// AnyNBDClient is the name of every client that can connect.
const AnyNBDClient = "*"

// NoNBDClients describes an empty list of clients.
const NoNBDClients = "[nbd_tcp] lists no client"

// ListsAnyNBDClient reports whether AnyNBDClient is listed.
func (c *NBDServer) ListsAnyNBDClient() bool {
	return c.NBDTCP != nil && slices.ContainsFunc(c.NBDTCP.Clients, func(cl NBDClient) bool { return cl.Name == AnyNBDClient })
}

func (c *NBDServer) check() error {
	if _, err := c.socket(""); err != nil {
		return err
	}
	t := c.NBDTCP
	if t == nil {
		return nil
	}
	if err := CheckAddr("nbd_tcp listen", t.Listen); err != nil {
		return err
	}
	given := 0
	for _, f := range []string{t.Cert, t.Key, t.CA} {
		if f != "" {
			given++
		}
	}
	host, _, _ := net.SplitHostPort(t.Listen) // checked above
	loopback := host == "localhost" || net.ParseIP(host).IsLoopback()
	switch {
	case given != 0 && given != 3:
		return fmt.Errorf("nbd_tcp needs cert, key and ca together")
	case given == 0 && !loopback:
		return fmt.Errorf("nbd_tcp listens on %s, beyond loopback: it needs cert, key and ca, or anyone on the network could read the volumes", t.Listen)
	case given == 0 && slices.ContainsFunc(t.Clients, func(cl NBDClient) bool { return cl.Name != AnyNBDClient }):
		return fmt.Errorf("nbd_tcp identifies clients by their certificates: it needs cert, key and ca")
	}
	for i, cl := range t.Clients {
		if cl.Name == "" || len(cl.Volumes) == 0 {
			return fmt.Errorf("client %d of nbd_tcp needs a name and volumes (\"*\" is all)", i+1)
		}
		for _, v := range cl.Volumes {
			if star := strings.IndexByte(v, '*'); star >= 0 && star != len(v)-1 {
				return fmt.Errorf("%q of client %s: a * is only allowed at the end", v, cl.Name)
			}
		}
	}
	return nil
}

// socket returns the Unix socket with its mode and owner.
func (c *NBDServer) socket(path string) (s nbdserver.Socket, err error) {
	s.Path = path
	if c.NBDMode != "" {
		m, err := strconv.ParseUint(c.NBDMode, 8, 32)
		if err != nil || m > 0o777 || m == 0 {
			return s, fmt.Errorf("nbd_mode = %q is not a valid mode such as \"0660\"", c.NBDMode)
		}
		s.Mode = fs.FileMode(m)
	}
	if c.NBDOwner != "" {
		if s.UID, err = number(c.NBDOwner, func(n string) (string, error) {
			u, err := user.Lookup(n)
			if err != nil {
				return "", err
			}
			return u.Uid, nil
		}); err != nil {
			return s, fmt.Errorf("nbd_owner: %w", err)
		}
	}
	if c.NBDGroup != "" {
		if s.GID, err = number(c.NBDGroup, func(n string) (string, error) {
			g, err := user.LookupGroup(n)
			if err != nil {
				return "", err
			}
			return g.Gid, nil
		}); err != nil {
			return s, fmt.Errorf("nbd_group: %w", err)
		}
	}
	return s, nil
}

// number parses a user or group id that is given as a number or a name.
func number(s string, lookup func(string) (string, error)) (int, error) {
	if n, err := strconv.ParseUint(s, 10, 31); err == nil {
		return int(n), nil
	}
	id, err := lookup(s)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(id)
}

// Allow is the NBD server's access rule. Clients of the Unix socket have full access, since its
// mode and owner control who connects. Over TCP, only listed clients have any.
func (c *NBDServer) Allow(who nbdserver.Identity, export string) nbdserver.Access {
	if who.Local {
		return nbdserver.AccessFull
	}
	access := nbdserver.AccessNone
	for _, cl := range c.NBDTCP.Clients {
		named := cl.Name == AnyNBDClient || slices.Contains(who.Names, cl.Name)
		if !named || !slices.ContainsFunc(cl.Volumes, func(p string) bool { return matches(p, export) }) {
			continue
		}
		if !cl.ReadOnly {
			return nbdserver.AccessFull
		}
		access = nbdserver.AccessRead
	}
	return access
}

// matches reports whether a volume pattern matches an export. A pattern for a volume also matches
// its snapshots.
func matches(pattern, export string) bool {
	volume, _ := ids.ParseName(export)
	if prefix, ok := strings.CutSuffix(pattern, "*"); ok {
		return strings.HasPrefix(volume, prefix)
	}
	return volume == pattern || export == pattern
}

// NbdSocketName is the name under which a supervisor or a systemd socket unit passes the NBD socket
// (FileDescriptorName=nbd).
const NbdSocketName = "nbd"

// ListenNBD returns the inherited NBD socket, or opens a new one.
func (c *Host) ListenNBD() (net.Listener, error) {
	s, err := c.socket(c.NBD)
	if err != nil {
		return nil, err
	}
	l, err := nbdserver.Inherited(NbdSocketName)
	if err != nil {
		return nil, err
	}
	if l != nil {
		s.Path = l.Addr().String()
		if err := s.Permit(); err != nil {
			return nil, errors.Join(err, l.Close())
		}
		return l, nil
	}
	return nbdserver.ListenUnix(s)
}
