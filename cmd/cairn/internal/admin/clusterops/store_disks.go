// This file adds, grows and removes the stores of running hosts.

package clusterops

import (
	"bytes"
	"context"
	"encoding/hex"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/lazy"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// NewDisk describes a disk on which to create a store.
type NewDisk struct {
	Path      string `json:"path" sample:"/dev/sdb" doc:"absolute path of a block device, or of a file to create, on the host"`
	SizeBytes uint64 `json:"sizeBytes,omitempty" flag:"size,size" doc:"size of a store file; not allowed for a device"`
	Thin      bool   `json:"thin,omitempty" flag:"thin" doc:"allocate the file's space on demand"`
	Class     string `json:"class,omitempty" flag:"class" enum:"fast,slow" doc:"fast, or slow for cold data"`
	Erase     bool   `json:"erase,omitempty" flag:"erase" doc:"destroy the data on the disk"`
	Volatile  bool   `json:"volatile,omitempty" flag:"volatile" doc:"accept a file in memory, or on a file system that should be mounted and is not"`
}

func (d NewDisk) request() *pb.AddStoreRequest {
	return &pb.AddStoreRequest{Path: d.Path, SizeBytes: d.SizeBytes, Thin: d.Thin, Class: d.Class, Erase: d.Erase, Volatile: d.Volatile}
}

// StoreDisk names a store and its disk.
type StoreDisk struct {
	_ struct{} `doc:"a store and its disk"`

	ID   string `json:"id" doc:"ID, which is never reused"`
	Host string `json:"host" doc:"name of the host"`
	health.Disk
}

// AddStore describes a new store.
type AddStore struct {
	request.Creates

	Host string `json:"-" path:"name" flag:"host" doc:"host that has the disk, if it is not this machine"`
	NewDisk
}

// Add creates a store on a disk of a running host, which adds the disk to its configuration.
func (s StoreService) Add(ctx context.Context, d AddStore) (*StoreDisk, error) {
	if d.Host == "" {
		hosts, err := s.Meta.Hosts(ctx)
		if err != nil {
			return nil, err
		}
		here := volumeops.LocalHosts(ctx, hosts)
		if len(here) != 1 {
			return nil, status.Errorf(status.Invalid, "this machine runs %s: name the one that has the disk with --host", units.Count(len(here), "host"))
		}
		d.Host = here[0]
	}
	if s.IfNotExists() {
		return s.ensureAdded(ctx, d)
	}
	rep, err := metaclient.OnHost(ctx, s.Meta, d.Host, pb.HostControlClient.AddStore, d.request())
	if err != nil {
		return nil, err
	}
	added, is := &StoreDisk{ID: hex.EncodeToString(rep.Store), Host: d.Host, Disk: health.ViewDisk(rep.Disk)}, "is"
	if rep.Existed {
		is = "was already"
	}
	s.Say("store %s %s in use on host %s: %s", added.ID[:8], is, d.Host, added.Label())
	s.warnOfDisk(rep)
	return added, nil
}

// warnOfDisk passes on a host's warning about a disk that it has accepted.
func (s StoreService) warnOfDisk(rep *pb.AddStoreReply) {
	if rep.Detail != "" {
		s.Say("warning: %s", rep.Detail)
	}
}

// locate returns the store that name stands for: an ID, or the path of a disk on a host. If host is
// "", a path is one of this machine.
func (s StoreService) locate(ctx context.Context, name, host string) (*pb.StoreState, error) {
	if !strings.ContainsRune(name, '/') {
		st, err := s.FindStore(ctx, name)
		if err == nil && host != "" && st.Store.Host != host {
			return nil, status.Errorf(status.Invalid, "store %x is on host %s, not on %s: check the ID, or omit --host", st.Store.Id[:4], st.Store.Host, host)
		}
		return st, err
	}
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return nil, err
	}
	on := namedOrLocal(ctx, host, hosts)
	var found []*pb.StoreState
	for _, h := range hosts {
		for _, st := range h.Stores {
			if slices.Contains(on, h.Host.Name) && filepath.Clean(health.DiskOf(st).Path) == filepath.Clean(name) {
				found = append(found, st)
			}
		}
	}
	if len(found) != 1 {
		return nil, status.Errorf(status.NotFound, "%s is the path of %s on the host: give the ID from `cairn store ls` instead", name, units.Count(len(found), "store"))
	}
	return found[0], nil
}

// namedOrLocal returns the hosts on which to look for a path.
func namedOrLocal(ctx context.Context, host string, all []*pb.HostState) []string {
	if host != "" {
		return []string{host}
	}
	return volumeops.LocalHosts(ctx, all)
}

// GrownStore is the result of growing a store. The sizes are those of its log.
type GrownStore struct {
	_ struct{} `doc:"the result of growing a store"`

	Path string `json:"path" doc:"path of the device or file on its host"`
	From uint64 `json:"fromSizeBytes" doc:"previous size of its log"`
	To   uint64 `json:"toSizeBytes" doc:"new size of its log"`
}

// GrowStore describes the new size of a store.
type GrowStore struct {
	request.Acts

	Name      string `json:"-" path:"name" doc:"name"`
	SizeBytes uint64 `json:"sizeBytes,omitempty" flag:"size,size" doc:"new size of the file; not allowed for a device"`
}

// Grow enlarges a store while it serves. A device grows to its own size.
func (s StoreService) Grow(ctx context.Context, r GrowStore) (*GrownStore, error) {
	st, err := s.Find(ctx, r.Name)
	if err != nil {
		return nil, err
	}
	rep, err := metaclient.OnHost(ctx, s.Meta, st.Host, pb.HostControlClient.GrowStore, &pb.GrowStoreRequest{Store: st.Id, SizeBytes: r.SizeBytes})
	if err != nil {
		return nil, err
	}
	if rep.FromBytes == rep.ToBytes {
		s.Say("store %x already fills its disk; a device must be enlarged first", st.Id[:4])
	}
	return &GrownStore{Path: rep.Path, From: rep.FromBytes, To: rep.ToBytes}, nil
}

// storeUsers names the volumes that have a replica on a store.
type storeUsers struct {
	live, deleted []string
	revisions     uint64 // their sum, which changes when a replica moves
}

func (s StoreService) users(ctx context.Context, id []byte) (u storeUsers, err error) {
	for _, q := range []*pb.QueryRequest{volumeops.AllVolumes(), volumeops.DeletedVolumes()} {
		err := volumeops.Volumes(s.Session).Each(ctx, q, func(v *pb.Volume) error {
			switch {
			case !slices.ContainsFunc(v.Members, func(m *pb.Member) bool { return bytes.Equal(m.Store, id) }):
			case v.DeletedUnixNs > 0:
				u.deleted, u.revisions = append(u.deleted, v.Name), u.revisions+v.Revision
			default:
				u.live, u.revisions = append(u.live, v.Name), u.revisions+v.Revision
			}
			return nil
		})
		if err != nil {
			return u, err
		}
	}
	return u, nil
}

// held returns the error for a store that still has users, or nil.
func (u storeUsers) held(st *pb.Store) error {
	switch {
	case len(u.live) > 0:
		return status.Errorf(status.Held, "store %x on host %s still has a replica of %s: replicas move automatically if another store can take them; `cairn status` shows what prevents that",
			st.Id[:4], st.Host, units.Some(u.live))
	case len(u.deleted) > 0:
		return status.Errorf(status.Held, "store %x on host %s still has a replica of %s: deleted volumes move too if another store can take them, except during an unfinished upgrade; wait, undelete them, or run `cairn volume purge %s`",
			st.Id[:4], st.Host, units.Some(u.deleted), u.deleted[0])
	}
	return nil
}

// CheckEmpty returns an error unless a store is retired and no volume has a replica on it.
func (s StoreService) CheckEmpty(ctx context.Context, id []byte) error {
	st, err := s.Find(ctx, hex.EncodeToString(id))
	if err != nil {
		return err
	}
	if !st.Retired {
		return status.Errorf(status.Conflict, "store %x on host %s is in service: run `cairn store drain %[1]x` first, and wait until its replicas have moved", id[:4], st.Host)
	}
	u, err := s.users(ctx, id)
	if err != nil {
		return err
	}
	return u.held(st)
}

// RemoveStore names the store to remove.
type RemoveStore struct {
	request.Removes `kind:"store"`

	Name string `json:"-" path:"name" doc:"name"`
}

// Remove takes an empty, retired store out of its host and out of the cluster.
func (s StoreService) Remove(ctx context.Context, r RemoveStore) error {
	found, err := s.FindStore(ctx, r.Name)
	if err != nil {
		return err
	}
	st := found.Store
	_, unreleased := metaclient.OnHost(ctx, s.Meta, st.Host, pb.HostControlClient.ReleaseStore, &pb.StoreRef{Store: st.Id})
	if unreleased != nil {
		if k := status.Of(unreleased); k != status.Unavailable && k != status.Permission {
			return unreleased
		}
		if _, err := s.Query(ctx, st); st.Retired && (err == nil || found.Up && status.Of(err) != status.NotFound) {
			return status.Errorf(status.Held, "host %s has store %x open and would register it again: %w", st.Host, st.Id[:4], unreleased)
		}
	}
	if err := s.forget(ctx, st.Id); err != nil {
		return err
	}
	s.Say("%s", s.removedText(ctx, StoreDisk{ID: hex.EncodeToString(st.Id), Host: st.Host, Disk: health.DiskOf(found)}))
	if unreleased != nil {
		s.Say("the configuration of host %s is unchanged: if the host finds the disk again, the store rejoins empty", st.Host)
	}
	return nil
}

// forget removes a store from the metadata, which refuses if any chunk map names it.
func (s StoreService) forget(ctx context.Context, id []byte) error {
	return s.Do(ctx, &pb.Command{Op: &pb.Command_RemoveStore{RemoveStore: &pb.RemoveStore{Store: id}}})
}

// removedText says what may be done with the disk of a store that has been removed.
func (s StoreService) removedText(ctx context.Context, gone StoreDisk) string {
	text := "store " + gone.ID[:8] + " has been removed"
	h, err := s.Meta.Host(ctx, gone.Host)
	if err != nil || gone.Path == "" {
		return text // promise no more than is known
	}
	return text + "; " + removalAdvice(gone.Disk, health.ViewHost(h))
}

// driveName matches the paths of drives, but not those of logical volumes or RAID arrays.
var driveName = lazy.Regexp(`^/dev/((s|v|xv)d[a-z]+|nvme\d+n\d+|loop\d+|disk/by-path/.+|disk/by-id/(ata|nvme|scsi|usb|virtio|wwn)-.+)$`)

// removalAdvice calls a disk safe to remove only if nothing else is on it.
func removalAdvice(gone health.Disk, h health.Host) string {
	for _, other := range h.Stores {
		if other.Path == gone.Path {
			return gone.Path + " now holds store " + other.ID[:8]
		}
	}
	if !gone.IsDevice() { // its drive has other files
		return "the file " + gone.Path + " on host " + h.Name + " is safe to remove"
	}
	for _, other := range h.Stores {
		for serial := range strings.SplitSeq(other.Serial, ", ") {
			if serial != "" && slices.Contains(strings.Split(gone.Serial, ", "), serial) {
				return gone.Path + " is no longer used, but its drive must stay: it also holds store " + other.ID[:8]
			}
		}
	}
	if !driveName().MatchString(gone.Path) || strings.Contains(gone.Path, "-part") {
		return "host " + h.Name + " no longer uses " + gone.Label() + "; its drive may hold other data"
	}
	return "its disk on host " + h.Name + " is safe to remove: " + gone.Label()
}

// ensureAdded leaves the comparison to the host, which also completes an interrupted addition.
func (s StoreService) ensureAdded(ctx context.Context, r AddStore) (added *StoreDisk, err error) {
	err = s.Observe(ctx, admin.Object{Kind: "stores", Name: r.Host}, func() (err error) {
		added, err = s.Add(ctx, r)
		return err
	})
	if status.Of(err) == status.Exists {
		err = status.New(status.Conflict, err.Error())
	}
	return added, err
}

func init() { admin.ObjectKinds["stores"] = admin.ObjectKind{Read: readStores} }

// readStores returns which stores of a host are in use.
func readStores(ctx context.Context, s *admin.Session, host string) (any, error) {
	h, err := s.Meta.Host(ctx, host)
	var all []*pb.Store
	for _, st := range h.GetStores() {
		all = append(all, st.Store) // with its life, which counts how often it was opened
	}
	return all, err
}
