// This file implements `cairn config check`: it recognizes the kind of a file, and checks whether
// this machine can run it.

package config

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"syscall"

	"github.com/BurntSushi/toml"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	nbdserver "github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/netplane/topology"
)

// fileKind is one kind of configuration file.
type fileKind struct {
	What       string // describes the kind in messages
	Settings   any    // the type that the file is decoded into
	disclosure disclosure
	// Load reads and validates the file. here lists why this machine could not run it.
	Load func(path string) (here []string, err error)
}

var fileKinds = []fileKind{
	{"configuration of a host", Host{}, hostDisclosure, func(path string) ([]string, error) {
		c, err := LoadHost(path)
		if err != nil {
			return nil, err
		}
		here := append(c.Here(), hostDisclosure.exposed(path)...)
		here = append(here, exposed(c.JoinTokenFile, "join_token")...)
		if t := c.NBDTCP; t != nil {
			here = append(here, exposed(t.Key, "a private key")...)
			if len(t.Clients) == 0 {
				here = append(here, NoNBDClients+`, so it admits nobody: list the clients, or add a [[nbd_tcp.client]] with name = "*" and volumes = ["*"]`)
			}
		}
		return here, nil
	}},
	{"configuration of a metadata node", MetaNode{}, metaNodeDisclosure, func(path string) ([]string, error) {
		c, err := LoadMetaNode(path)
		if err != nil {
			return nil, err
		}
		here := append(c.here(), metaNodeDisclosure.exposed(path)...)
		return append(here, exposed(c.JoinTokenFile, "join_token")...), nil
	}},
	{"storage network", topology.Topology{}, topologyDisclosure, func(path string) ([]string, error) {
		_, err := LoadTopology(path)
		return topologyDisclosure.exposed(path), err
	}},
}

// KindOf returns the kind that recognizes the most keys of a file, so that one misspelt key does
// not change the result.
func KindOf(path string) (fileKind, error) {
	var keys map[string]any
	if _, err := decodeFile(path, &keys); err != nil {
		return fileKind{}, err
	}
	return slices.MaxFunc(fileKinds, func(a, b fileKind) int {
		return cmp.Compare(len(known(keys, a.Settings)), len(known(keys, b.Settings)))
	}), nil
}

// known returns the settings of a type that a file contains.
func known(keys map[string]any, settings any) (has []string) {
	for _, name := range settingsOf(reflect.TypeOf(settings)) {
		if _, ok := keys[name]; ok {
			has = append(has, name)
		}
	}
	return has
}

// settingsOf returns the TOML keys of a type.
func settingsOf(t reflect.Type) (names []string) {
	for _, f := range reflect.VisibleFields(t) {
		if name, _, _ := strings.Cut(f.Tag.Get("toml"), ","); name != "" && name != "-" {
			names = append(names, name)
		}
	}
	return names
}

// misspelt describes the unknown keys of a file, or returns "".
func misspelt(md toml.MetaData) string {
	var bad []string
	reported := map[string]bool{}
	for _, k := range md.Undecoded() {
		n := 1 // an unknown table is reported once, without its keys
		for n < len(k) && !reported[k[:n].String()] {
			n++
		}
		if name := k[:n].String(); !reported[name] {
			reported[name], bad = true, append(bad, name)
		}
	}
	switch len(bad) {
	case 0:
		return ""
	case 1:
		return bad[0] + " is not a setting: check its spelling"
	}
	return units.Some(bad) + " are not settings: check their spelling"
}

// here lists why this machine could not run the node. A file that is valid for another machine has
// such problems too.
func (c *MetaNode) here() []string {
	out := append(foreign(c.listeners()), c.OnLoopback()...)
	for _, p := range c.Peers {
		if p.ID == c.ID && (p.API != c.API || p.Raft != c.Raft) {
			out = append(out, fmt.Sprintf("api and raft are %s and %s, but according to its [[peer]] entry the other nodes expect %s at %s and %s", c.API, c.Raft, c.ID, p.API, p.Raft))
		}
	}
	if c.HTTP != "" && c.HTTPCert != "" {
		if _, err := c.KeyPair(c.HTTPCert, c.HTTPKey); err != nil {
			out = append(out, "http_cert and http_key cannot be used: "+err.Error())
		}
	}
	return out
}

func (c *Host) Here() []string {
	ls := c.listeners()
	if c.Network.Topology != "" {
		ls = ls[1:] // the host configures the storage network's addresses itself
	}
	out := append(foreign(ls), c.OnLoopback()...)
	if err := CheckHostName(c.Dir, c.Name); err != nil {
		out = append(out, err.Error())
	}
	if total, err := MachineMemory(); err == nil { // otherwise the host reports it
		if err := c.FitsMemory(total); err != nil {
			out = append(out, err.Error())
		}
	}
	if t := c.NBDTCP; t != nil && t.Cert != "" {
		if _, err := nbdserver.LoadTLS(nbdserver.Files{Cert: t.Cert, Key: t.Key, CA: t.CA}); err != nil {
			out = append(out, "nbd_tcp: "+err.Error())
		}
	}
	return append(out, c.DiskProblems()...)
}

// diskOf describes the file system that a new file would be on: an existing directory, the device,
// and the free space.
func diskOf(path string) (dir string, device, free uint64) {
	for dir = filepath.Dir(path); ; dir = filepath.Dir(dir) {
		var st unix.Stat_t
		var fs unix.Statfs_t
		if err := cmp.Or(unix.Stat(dir, &st), unix.Statfs(dir, &fs)); err == nil || dir == filepath.Dir(dir) {
			return dir, st.Dev, fs.Bavail * uint64(fs.Bsize)
		}
	}
}

// foreign lists the addresses that no interface of this machine has.
func foreign(ls []listener) (out []string) {
	keys := map[string][]string{} // by address
	for _, l := range ls {
		for _, a := range link.SplitAddrs(l.addr) {
			host, _, _ := net.SplitHostPort(a) // checked before
			if _, err := netip.ParseAddr(host); err != nil {
				continue // a host name may resolve to any address
			}
			try, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
			if errors.Is(err, syscall.EADDRNOTAVAIL) {
				keys[host] = append(keys[host], l.key)
			} else if err == nil {
				_ = try.Close() // it has no connections
			}
		}
	}
	for _, host := range slices.Sorted(maps.Keys(keys)) {
		out = append(out, fmt.Sprintf("it does not have the address %s (%s)", host, strings.Join(keys[host], ", ")))
	}
	return out
}
