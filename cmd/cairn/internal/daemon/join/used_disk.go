// This file handles a joining machine that is already a member, or whose disk is not blank.

package join

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// isMember reports whether this machine already is the host that h describes. It asks the cluster,
// because the host may have been removed. A clone of a member does not have its addresses.
func (m *Machine) isMember(ctx context.Context, h *config.NewHost, t *pb.Ticket) (_ bool, err error) {
	cfg, node, err := m.loadExisting()
	if err != nil || t.Name != keyring.AnyHost || isAlone(node) || !cfg.Known() || !m.enrolled(cfg, t) ||
		checkRepeated(h.Name, cfg.Name, h.Address, cfg.Control) != nil || checkListen(cfg.Listens(), cfg.Listens()) != nil {
		return false, err
	}
	keys, err := keyring.OpenShared(config.IdentityDir(cfg.Dir, cfg.Name))
	if err != nil {
		return false, err
	}
	c := client.New(client.Config{Addrs: cfg.MetaAddrs(), Who: cfg.Name, Keys: keys})
	defer func() { err = errors.Join(err, c.Close()) }()
	ctx, cancel := context.WithTimeout(ctx, askWait)
	defer cancel()
	_, err = c.Host(ctx, cfg.Name)
	if k := status.Of(err); k == status.NotFound || k == status.Permission {
		return false, nil
	}
	return err == nil, err
}

// usedDisk is a file or device for the store that has some content.
type usedDisk struct {
	config.Store
	found mount.Disk
}

// probeUsed returns nil for a disk that is blank, missing or unreadable. The host's own checks cover those.
func probeUsed(s config.Store) *usedDisk {
	found, err := mount.Probe(s.Path)
	if err != nil || found.Content != mount.OneStore && found.Content != mount.OtherData {
		return nil
	}
	return &usedDisk{s, found}
}

// check refuses the disk unless its host returns with it, or it is to be erased and can then hold a store.
func (d *usedDisk) check(t *pb.Ticket, erase bool, old *existing) error {
	switch {
	case d == nil:
		return nil
	case erase:
		err := mount.Suitable(mount.Config{Path: d.Path, SizeBytes: cmp.Or(d.SizeBytes, config.DefaultStoreSize), Thin: d.Thin}, d.found, 0)
		if err == nil || status.Of(err) == status.Held && d.found.Content == mount.OneStore && len(old.units) > 0 { // its host is about to stop
			return nil
		}
		return fmt.Errorf("cannot use %s, so it was not erased: %w", d.Path, err)
	case t.Name != keyring.AnyHost:
		return nil
	case d.found.Content == mount.OtherData:
		return status.Errorf(status.Conflict, "%s is not empty (%s): check the path; to destroy its content, repeat this command with --erase", d.Path, d.found.Detail)
	}
	return status.Errorf(status.Conflict, "%s holds store %s of cluster %s: if `cairn store ls` lists it, join with a token from `cairn host token --for HOST`, "+
		"which keeps its data; otherwise repeat this command with --erase to destroy it", d.Path, d.found.Label.ID.Short(), d.found.Label.Cluster)
}

// checkNotNeeded refuses to erase a store of the cluster.
func (d *usedDisk) checkNotNeeded(hosts []*pb.HostState) error {
	for _, h := range hosts {
		for _, s := range h.Stores {
			if id := d.found.Label.ID; bytes.Equal(s.Store.Id, id[:]) {
				return status.Errorf(status.Held, "%s holds store %s of host %s, so it was not erased: to keep its data, join without --erase and with a token from "+
					"`cairn host token --for %[3]s`; to give it up, first run `cairn store drain %[2]s` and `cairn store rm %[2]s`", d.Path, id.Short(), h.Host.Name)
			}
		}
	}
	return nil
}

// erase destroys the disk's content. That must precede writing host.toml, after which a repeated
// command erases nothing.
func (m *Machine) erase(d *usedDisk, h *config.NewHost) error {
	target, err := mount.Erase(d.Path)
	if err != nil {
		return fmt.Errorf("cannot erase %s: %w", d.Path, err)
	}
	if m.Say("erased %s", d.Path); !d.found.Device {
		h.Store = target // a link to the file now leads nowhere
	}
	return nil
}
