package host

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/drive"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file adds a disk to a running host. Nothing changes until all checks have passed. Then:
//
//  1. The inventory records the new store's id, and the store is created.
//  2. The configuration file gets its table.
//  3. The store is opened and registered.
//
// After a crash before step 2, a repeated request recognizes the store by its id. After step 2, the
// host does the rest by itself.

// addition is one request to add a disk.
type addition struct {
	*pb.AddStoreRequest
	h       *Host
	cluster *clusterView
	listed  *hostDisk // the configured disk at the path, or nil
}

// AddStore implements pb.HostControlServer.
func (c *control) AddStore(ctx context.Context, r *pb.AddStoreRequest) (*pb.AddStoreReply, error) {
	var rep *pb.AddStoreReply
	err := c.h.disks.with(ctx, func() (err error) {
		a := &addition{AddStoreRequest: r, h: c.h, listed: c.h.disks.at(r.Path)}
		if a.cluster, err = c.h.viewCluster(ctx); err == nil {
			rep, err = a.run(ctx)
		}
		return err
	})
	if err != nil {
		return &pb.AddStoreReply{Status: uint32(status.Of(err)), Detail: "cannot use " + r.Path + " on host " + c.h.cfg.Name + ": " + err.Error()}, nil
	}
	return rep, nil
}

func (a *addition) run(ctx context.Context) (*pb.AddStoreReply, error) {
	switch d := a.listed; {
	case d == nil:
	case a.unregistered(d):
		err := a.h.use(ctx, a.cluster, d)
		if a.h.report(d, err); err != nil {
			return nil, err
		}
		fallthrough
	case d.inUse && stopped(d.store) == "":
		return added(d, true), a.checkInUse(d)
	case d.inUse && !d.store.is(a.Replaces):
		return nil, a.h.inUseError(d)
	case len(a.Replaces) == 0 && a.SizeBytes == 0 && !a.Thin && a.Class == "" && !a.Check: // its table stays as it is
		if err := a.checkVacant(d.cfg.Path); err != nil {
			return nil, err
		}
		if err := a.h.format(ctx, d, a.Erase, a.Volatile); err != nil {
			return nil, err
		}
		return added(d, false), nil
	}
	d, err := a.plan()
	if err != nil {
		return nil, err
	}
	if a.Check {
		return &pb.AddStoreReply{Disk: a.h.identify(ctx, d.cfg.Path)}, nil
	}
	if err := a.install(ctx, d); err != nil {
		return nil, err
	}
	return added(d, false), nil
}

// added returns the reply for a store that is in use. Its detail, if any, is a warning.
func added(d *hostDisk, existed bool) *pb.AddStoreReply {
	id := d.store.ID()
	rep := &pb.AddStoreReply{Store: id[:], Disk: d.store.disk(), Existed: existed}
	if linux.InMemory(d.cfg.Path) {
		rep.Detail = d.cfg.Path + " is on a file system in memory, so a reboot destroys the store: unless this is a test, " +
			"move it to a disk with `cairn store replace " + id.Short() + " PATH`"
	}
	return rep
}

// unregistered reports whether a disk holds the store that an interrupted request has created.
func (a *addition) unregistered(d *hostDisk) bool {
	return !d.inUse && d.found.Content == mount.OneStore && a.h.disks.inventory.Get(d.cfg.Path).New == d.found.Label.ID.String()
}

// checkInUse decides whether a working store is what the request asks for.
func (a *addition) checkInUse(d *hostDisk) error {
	id, u := d.store.ID(), d.store.Usage()
	holds := "it holds store " + id.Short()
	switch {
	case d.store.is(a.Replaces):
		return mount.Refuse(status.Held, holds+", which is the one to replace and still works", "give the path of the new disk")
	case a.cluster.stores[id].GetStore().GetRetired():
		return mount.Refuse(status.Held, holds+", which is drained", "`cairn store resume "+id.Short()+"` returns it to service")
	case a.SizeBytes != 0 && a.SizeBytes != uint64(d.store.Size()), a.Thin && !d.table.Thin, a.Class != "" && a.Class != cmp.Or(d.table.Class, "fast"):
		has := fmt.Sprintf("size %s, thin %t, class %s", ids.FormatSize(uint64(d.store.Size())), d.table.Thin, cmp.Or(d.table.Class, "fast"))
		return mount.Refuse(status.Exists, holds+", which has other settings ("+has+")", "check the path; `cairn store grow` enlarges a store")
	case len(a.Replaces) == 0, a.h.disks.inventory.Get(d.cfg.Path).Replaces == hex.EncodeToString(a.Replaces):
		return nil
	case u.LiveBytes > 0:
		return mount.Refuse(status.Held, holds+", which is in use", "give an empty disk, or move the replicas to the existing stores with `cairn store drain`")
	}
	if err := mount.Receives(u.CapacityBytes, a.LeastBytes); err != nil || a.Check {
		return err
	}
	a.noteReplaced(d)
	return a.h.disks.inventory.Save()
}

// noteReplaced lets a repeated request recognize the new disk once it has data.
func (a *addition) noteReplaced(d *hostDisk) {
	e := a.h.disks.inventory.Get(d.cfg.Path)
	e.Replaces = hex.EncodeToString(a.Replaces)
	a.h.disks.inventory.Set(d.cfg.Path, e)
}

// plan returns the new disk, probed and checked.
func (a *addition) plan() (*hostDisk, error) {
	if a.listed == nil && !filepath.IsAbs(a.Path) || strings.ContainsFunc(a.Path, unicode.IsControl) {
		return nil, mount.Refuse(status.Invalid, "it is not a plain absolute path", "give one such as /dev/disk/by-id/NAME")
	}
	if a.listed == nil && a.h.cfg.Reserves(a.Path) {
		return nil, mount.Refuse(status.Invalid, "the host needs that name in its directory for its own files", "use a name such as store-2, or another directory")
	}
	found, err := a.h.probePath(a.Path)
	if err != nil {
		return nil, err
	}
	table, err := a.table(found.Device)
	if err != nil {
		return nil, err
	}
	d := a.h.disks.fromTable(table, len(a.h.disks.all())+1)
	if d.found = found; !a.unregistered(d) {
		if err := a.checkContent(d); err != nil {
			return nil, err
		}
		if err := a.h.checkPersistent(d, a.Volatile); err != nil {
			return nil, err
		}
	}
	switch {
	case found.Device && (a.SizeBytes != 0 || a.Thin):
		return nil, mount.Refuse(status.Invalid, "a store on a device uses all of it", "omit --size and --thin")
	case !found.Device && table.Size == "" && a.listed == nil:
		return nil, mount.Refuse(status.Invalid, "it is not a device", "check the path, or give --size to create a store file")
	}
	if a.listed == nil && len(a.Replaces) == 0 { // a replacement is urgent, and its extra store goes again
		if err := a.h.checkMemoryFor(len(a.h.disks.all()) + 1); err != nil {
			return nil, err
		}
	}
	return d, mount.Suitable(a.h.sized(d.cfg), found, a.LeastBytes)
}

// table returns the new disk's settings: those of the request, else those that the file has for the
// path, else those of the disk that it replaces.
func (a *addition) table(device bool) (t config.Store, err error) {
	tables, err := a.h.cfg.StoresInFile()
	if err != nil {
		return t, err
	}
	if old := a.h.disks.of(a.Replaces); old != nil {
		if t = old.table; device {
			t.Size, t.Thin = "", false
		} else if old.store != nil {
			t.Size = sizeSetting(uint64(old.store.Size())) // it may have grown
		}
	}
	t.Path = drive.StablePath(filepath.Clean(a.Path))
	if i := slices.IndexFunc(tables, func(s config.Store) bool { return mount.SameDisk(s.Path, a.Path) }); i >= 0 {
		t = tables[i]
	}
	if a.SizeBytes != 0 {
		t.Size = sizeSetting(a.SizeBytes)
	}
	t.Thin, t.Class = t.Thin || a.Thin, cmp.Or(a.Class, t.Class)
	return t.Checked()
}

// sizeSetting formats a size exactly, with the largest unit that divides it.
func sizeSetting(n uint64) string {
	unit := ""
	for _, larger := range []string{"K", "M", "G", "T"} {
		if n%1024 == 0 {
			n, unit = n/1024, larger
		}
	}
	return strconv.FormatUint(n, 10) + unit
}

// checkContent refuses a disk whose content may not be destroyed.
func (a *addition) checkContent(d *hostDisk) error {
	found, id := d.found, d.found.Label.ID
	switch taken := a.checkVacant(d.cfg.Path); {
	case found.Content == mount.NoDevice:
		return mount.Refuse(status.NotFound, found.Detail, "connect the disk, or correct the path")
	case taken != nil:
		return taken
	case found.Content == mount.OtherData && !found.Device && a.listed == nil: // the daemon could delete any file
		return mount.Refuse(status.Exists, found.Detail, "check the path, or delete the file yourself")
	case found.Content == mount.OtherData && !a.Erase:
		return mount.Refuse(status.Exists, found.Detail, "check the path; --erase destroys its content")
	case found.Content == mount.OneStore && !a.Erase:
		return mount.Refuse(status.Exists, "it holds store "+id.Short()+", which was removed or belongs to another cluster", "check the path; --erase destroys its content")
	}
	e := a.h.disks.inventory.Get(d.cfg.Path)
	if _, err := os.Lstat(d.cfg.Path + ".new"); err == nil && e.New == "" {
		return mount.Refuse(status.Exists, d.cfg.Path+".new is in the way", "move that file, or use another path")
	}
	return nil
}

// checkPersistent refuses a new store in a place where it would not be after a reboot, unless that is accepted.
func (h *Host) checkPersistent(d *hostDisk, accepted bool) error {
	if accepted || d.found.Device || d.found.Content == mount.NoDevice {
		return nil
	}
	_, err := h.prepareDisk(d, func() (string, error) { return "", linux.CheckPersistent(d.cfg.Path, h.cfg.Dir) })
	if status.Of(err) != status.Conflict {
		return err
	}
	return mount.Refuse(status.Conflict, err.Error(), fmt.Sprintf("mount a disk there or use another path; for a test, run `cairn store add %s --host %s --volatile`",
		ids.ShellWord(d.cfg.Path), h.cfg.Name))
}

// checkVacant refuses a path that holds a store of the cluster, or from which one is missing that the
// request does not replace.
func (a *addition) checkVacant(path string) error {
	found, err := a.h.probePath(path)
	if err != nil {
		return err
	}
	if known := a.cluster.stores[found.Label.ID]; known != nil {
		return mount.Refuse(status.Held, "it holds store "+found.Label.ID.Short()+" of host "+known.Store.Host, "check the path; a store of this cluster is not erased before `cairn store rm`")
	}
	last := a.h.disks.inventory.Get(path).Store
	for id := range a.cluster.stores {
		if a.listed != nil && id.String() == last && last != hex.EncodeToString(a.Replaces) {
			return mount.Refuse(status.Conflict, "it is the path of store "+id.Short()+", which is missing", "check the path, connect or mount that store's disk, or run `cairn store replace "+id.Short()+" PATH`")
		}
	}
	return nil
}

// install takes a planned disk through the steps.
func (a *addition) install(ctx context.Context, d *hostDisk) (err error) {
	h, path := a.h, d.cfg.Path
	if a.noteReplaced(d); !a.unregistered(d) {
		if d.found.Content == mount.OneStore || d.found.Content == mount.OtherData {
			if path, err = h.erase(d); err != nil {
				return err
			}
			h.log.Warn("erased a disk", "path", d.cfg.Path)
		}
		if err := h.create(d, path); err != nil {
			return err
		}
	}
	if err := h.cfg.SetStore(d.table.Path, &d.table); err != nil {
		return err
	}
	if old := a.listed; old != nil {
		if old.inUse { // it has failed, and its disk was swapped
			h.withdraw(old.store)
		}
		h.closeUnneeded(old)
	}
	h.disks.replace(a.listed, d)
	err = h.use(ctx, a.cluster, d)
	if h.report(d, err); err == nil {
		h.describe(ctx, d.store)
	}
	return err
}
