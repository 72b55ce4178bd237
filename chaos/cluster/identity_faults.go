// This file gives machines other addresses, and clones them.

package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/proto/status"
)

var loopbackAddr = regexp.MustCompile(`\b127(\.[0-9]+){3}:[0-9]+`)

// Readdress gives stopped nodes other loopback addresses, all at once, so they may take each other's. Their
// ports stay. It changes the configuration files of all nodes, but tells no running one. The metadata
// nodes of `cairn up` cannot move, and its hosts return to their addresses at the next Up.
func (c *Cluster) Readdress(addrs map[string]netip.Addr) error {
	moves, listens := map[string]string{}, map[string][]netip.AddrPort{}
	for name, ip := range addrs {
		if !ip.Is4() || !ip.IsLoopback() || c.Daemon(name) == nil && isOf(name, fault.KindMeta) {
			return status.Errorf(status.Invalid, "cannot move %s to %v: only hosts and added nodes move, to an address of the form 127.X.Y.Z", name, ip)
		}
		n, err := c.configOf(name)
		if err != nil {
			return err
		}
		old, err := n.listens()
		if err != nil {
			return err
		}
		for _, a := range old {
			to := netip.AddrPortFrom(ip, a.Port())
			moves[a.String()], listens[name] = to.String(), append(listens[name], to)
		}
	}
	for _, name := range c.nodeNames() {
		err := editText(c.configFile(name), func(text string) string {
			return loopbackAddr.ReplaceAllStringFunc(text, func(old string) string { return cmp.Or(moves[old], old) })
		})
		if err != nil && !errors.Is(err, os.ErrNotExist) { // its machine is gone, or not yet installed
			return err
		}
	}
	if c.hub == nil {
		return nil
	}
	return c.hub.Route(listens)
}

// unusedAddr returns another address at each call.
func (c *Cluster) unusedAddr() netip.Addr {
	n := c.addrsUsed.Add(1)
	return netip.AddrFrom4([4]byte{127, 77, byte(n >> 8), byte(n)})
}

// CopyDisks copies the stores of one host, which is frozen meanwhile, to the paths of those of another, which
// has not started yet. It is what cloning a machine does to them.
func (c *Cluster) CopyDisks(ctx context.Context, from, to string) error {
	original, err := c.configOf(from)
	clone, cloneErr := c.configOf(to)
	if err := errors.Join(err, cloneErr); err != nil {
		return err
	}
	paths := slices.DeleteFunc(original.storePaths(), func(path string) bool { return !exists(path) })
	return c.frozen(ctx, from, func() error {
		for i, path := range paths[:min(len(paths), len(clone.Stores))] {
			file, err := c.storeFile(from, path)
			if err == nil {
				err = machines.CopyTree(ctx, file, clone.Stores[i].Path)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// clone starts a copy of a host as a new one, which undo removes. It is no target of other faults.
func (c *Cluster) clone(ctx context.Context, host string) (undo func() error, err error) {
	token, err := c.Cairn(ctx, "host", "token")
	if err != nil {
		return nil, status.Errorf(status.Unavailable, "cannot get a token for the clone: %w", err)
	}
	name := "clone-of-" + host
	dir := filepath.Join(c.Dir(), name)
	d := c.withDefaults(&Daemon{Name: name, Kind: fault.KindHost, Config: c.configFile(name)})
	undo = func() error {
		return errors.Join(d.Stop(syscall.SIGKILL), c.removeHost(ctx, name), os.RemoveAll(dir))
	}
	if err := c.configureClone(host, name, strings.TrimSpace(token)); err != nil {
		return undo, err
	}
	if err := errors.Join(c.CopyDisks(ctx, host, name), c.connect(name)); err != nil {
		return undo, err
	}
	return undo, Daemons{d}.Start(ctx)
}

// configureClone writes the configuration of a new host that has as many stores as another.
func (c *Cluster) configureClone(host, name, token string) error {
	original, err := machines.ReadConfig(c.configFile(host))
	if err != nil {
		return err
	}
	dir, ip := filepath.Join(c.Dir(), name), c.unusedAddr().String()
	stores, _ := original["store"].([]map[string]any) // it may have none
	for i, s := range stores {
		s["path"] = filepath.Join(dir, fmt.Sprint("store-", i+1))
	}
	return machines.Config{"name": name, "cluster": original["cluster"], "meta": original["meta"], "store": stores, "join_token": token,
		"dir": dir, "identity": filepath.Join(dir, "identity"), "nbd": filepath.Join(dir, "nbd.sock"),
		"data": ip + ":7110", "control": ip + ":7111"}.Write(c.configFile(name))
}

// removeHost takes a host that will never return out of the metadata, if it has joined.
func (c *Cluster) removeHost(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, repairMaxWait)
	defer cancel()
	return c.Await(ctx, name+" is removed", func(ctx context.Context) (bool, string, error) {
		hosts, err := c.Hosts(ctx)
		if err != nil || !slices.ContainsFunc(hosts, func(h Host) bool { return h.Name == name }) {
			return true, "", err
		}
		if _, err = c.Cairn(ctx, "host", "drain", name); err == nil {
			_, err = c.Cairn(ctx, "host", "rm", name)
		}
		return true, "", err
	})
}
