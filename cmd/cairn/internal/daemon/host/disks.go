package host

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chunk/blockcache"
	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/drive"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A configured path becomes a store in use in five stages:
//
//  1. probe: see what the path holds, without writing to it.
//  2. create: format a store, only where the host never had one.
//  3. admit: check that the store belongs to this cluster and that no running host has it
//     (membership.go).
//  4. open: recover its log. A store that the host has used before is opened while the host
//     connects to the metadata service (disk_start.go).
//  5. register: see store_registration.go.
//
// A disk that fails at any stage does not stop the host. The failure is reported and retried. Nor
// does one that hangs: see disk_calls.go.

const probeEvery = time.Second // for a disk that is not in use; a change triggers an immediate attempt

var diskBackoff = retry.Backoff{First: probeEvery, Max: time.Minute} // between attempts on a disk that has not changed

// hostDisk is one [[store]] of the configuration.
type hostDisk struct {
	cfg     mount.Config
	table   config.Store
	problem atomic.Pointer[pb.DiskProblem] // nil if there is none
	hung    atomic.Pointer[pb.StoreUsage]  // for heartbeats; nil unless the problem is that its store's disk hangs

	found    mount.Disk // result of the last probe
	probeErr error
	recorded *pb.Disk   // what the metadata knew about it at the start; may be nil
	store    *hostStore // nil while not open
	inUse    bool

	earlierSums uint64 // for the next hostStore

	probing   *diskCall[mount.Disk] // these four are nil once their results have been taken
	opening   *opening
	enrolling *diskCall[struct{}] // only at the start
	closing   *closing

	claimed   time.Time // start of the wait to see whether another host with this store is running
	duplicate error     // set if it is; final until the disk changes
	retry     time.Duration
	retryAt   time.Time
}

// disks holds the configured disks. The inventory and the fields of each hostDisk are guarded by
// turn, except problem and hung, which may be read at any time.
type disks struct {
	turn
	preparing map[string]*diskCall[string]                   // by path: those that prepareDisk has stopped waiting for
	list      atomic.Pointer[[]*hostDisk]                    // see disk_list.go
	numbered  int                                            // the highest number for side files so far
	fromTable func(table config.Store, stores int) *hostDisk // stores share the memory for indexes
	inventory *mount.Inventory
	readCache *blockcache.Cache
	steps     context.Context // of the stores' background work
	endSteps  context.CancelFunc
}

// turn is a lock whose waiters can give up. Its capacity is 1.
type turn chan struct{}

func (t turn) with(ctx context.Context, f func() error) error {
	select {
	case t <- struct{}{}:
		defer func() { <-t }()
		return f()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// loadDisks reads what the host's directory records about the configured disks.
func (h *Host) loadDisks() error {
	boot, err := linux.BootID()
	if err != nil {
		return fmt.Errorf("cannot read the boot id, which is needed to detect a power loss: %w", err)
	}
	hostRules, err := diskRules(h.cfg.Name, "")
	if err != nil {
		return err
	}
	memory, err := config.MachineMemory()
	if err != nil {
		return err
	}
	cacheBytes := h.readCacheBytes(memory)
	if err := h.cfg.FitsMemory(memory); err != nil {
		return err
	}
	if h.disks.readCache, err = blockcache.New(cacheBytes); err != nil {
		return err
	}
	h.disks.turn, h.disks.preparing = make(turn, 1), map[string]*diskCall[string]{}
	h.disks.fromTable = func(sc config.Store, stores int) *hostDisk {
		rules, err := diskRules(h.cfg.Name, sc.Path)
		if err != nil {
			h.log.Warn("invalid disk fault rules; using those of the host", "err", err)
			rules = hostRules
		}
		return &hostDisk{table: sc, cfg: mount.Config{Path: sc.Path, SizeBytes: cmp.Or(sc.SizeBytes, config.DefaultStoreSize), Thin: sc.Thin, ScrubPace: sc.ScrubPace, ScrubPeriod: sc.ScrubWithin,
			IndexBytes: int64(cmp.Or(sc.IndexBytes, defaultIndexCache(memory, stores))), Cache: readCacheOf(sc, h.disks.readCache, cacheBytes),
			Cluster: h.cfg.Cluster, Boot: boot, Dir: h.cfg.Dir, Rules: rules, NextRules: h.followRules(sc.Path, rules)}}
	}
	for _, sc := range h.cfg.Stores {
		h.disks.replace(nil, h.disks.fromTable(sc, len(h.cfg.Stores)))
	}
	if h.disks.inventory, err = h.cfg.Inventory(); err != nil {
		return err
	}
	h.disks.steps, h.disks.endSteps = context.WithCancel(context.Background())
	h.cleanups = append(h.cleanups, h.closeStores)
	h.saveInventory() // persist entries that were derived from positions, before the positions change
	return nil
}

// saveInventory only logs a failure, because a full file system must not keep stores from serving.
// The next call retries.
func (h *Host) saveInventory() {
	err := h.disks.inventory.Save()
	if h.retries.Remember(retry.Work{Kind: noteUnsaved, Name: "the list of its disks"}, err); err != nil {
		h.log.Warn("cannot record which disks this host has", "err", err)
	}
}

// probe examines a disk that is not open, and reports whether it has changed.
func (h *Host) probe(d *hostDisk) bool {
	if d.opening != nil { // of the store that the last probe found
		return false
	}
	found, err := d.found, errNoResponse
	if !d.waits() {
		if err := h.awaitDrop(d); err != nil {
			h.log.Warn("a store did not close cleanly", "path", d.cfg.Path, "err", err)
		}
		if d.probing == nil {
			d.probing = callProbe(d.cfg.Path)
		}
		if c := d.probing; h.awaitProbe(c) {
			found, err, d.probing = c.value, c.err, nil
		}
	}
	changed := found != d.found || (err == nil) != (d.probeErr == nil)
	if d.found, d.probeErr = found, err; changed {
		d.claimed, d.duplicate, d.retry = time.Time{}, nil, 0
	}
	return changed
}

// waits reports whether the disk still owes the result of a call that the host has stopped waiting for.
func (d *hostDisk) waits() bool {
	return d.probing.pending() && d.probing.late || d.opening != nil && d.opening.pending() && d.opening.late || d.closing != nil && d.closing.pending()
}

// holds reports whether the disk has a store open, or is opening it.
func (d *hostDisk) holds(id ids.StoreID) bool {
	return d.store != nil && d.store.ID() == id || d.opening != nil && d.opening.id == id
}

// byPrecedence orders the disks. Stores at their recorded paths come first, so that a copy on
// another disk cannot win. Other stores follow. Disks without a store come last, since their
// handling depends on which stores are missing.
func (ds *disks) byPrecedence() []*hostDisk {
	rank := func(d *hostDisk) int {
		switch {
		case d.found.Content != mount.OneStore:
			return 2
		case !ds.atRecordedPath(d):
			return 1
		}
		return 0
	}
	return slices.SortedStableFunc(slices.Values(ds.all()), func(a, b *hostDisk) int { return rank(a) - rank(b) })
}

// atRecordedPath reports whether a probed disk holds the store that the host last had there.
func (ds *disks) atRecordedPath(d *hostDisk) bool {
	return ds.inventory.Get(d.cfg.Path).Store == d.found.Label.ID.String()
}

// checkDisk returns the problems of a probed disk that can be detected without the metadata
// service.
func (h *Host) checkDisk(d *hostDisk) error {
	if err := cmp.Or(d.probeErr, h.disks.inventory.Check(h.cfg.Name, h.cfg.Cluster, d.cfg.Path, d.found)); err != nil {
		return err
	}
	for _, o := range h.disks.all() {
		if o != d && o.holds(d.found.Label.ID) {
			return mount.Twice(d.found.Label.ID, o.cfg.Path)
		}
	}
	return nil
}

// use takes a probed disk through the remaining stages.
func (h *Host) use(ctx context.Context, c *clusterView, d *hostDisk) error {
	if err := h.admitAndOpen(ctx, c, d); err != nil {
		return err
	}
	return h.enrolled(d, h.enrollInTime(ctx, d.store, c.uuid))
}

// admitAndOpen takes a probed disk through stages 2 to 4.
func (h *Host) admitAndOpen(ctx context.Context, c *clusterView, d *hostDisk) (err error) {
	admitted := false // its store may go on opening
	defer func() {
		if err != nil && (d.store != nil || d.opening != nil && !admitted) {
			err = errors.Join(err, h.drop(d))
		}
	}()
	if err := h.checkDisk(d); err != nil {
		return err
	}
	if d.found.Content != mount.OneStore {
		if err := h.mayCreate(c, d); err != nil {
			return err
		}
		if err := h.checkPersistent(d, namesMemory(d)); err != nil {
			return err
		}
		if err := h.create(d, d.cfg.Path); err != nil {
			return err
		}
	}
	if err := h.admit(c, d); err != nil {
		return err
	}
	admitted = true
	d.cfg.LossAccepted = c.stores[d.found.Label.ID].GetStore().GetLossAccepted()
	return h.open(ctx, d)
}

// enrollInTime is enroll with a deadline for the disk. It does not need the turn.
func (h *Host) enrollInTime(ctx context.Context, s *hostStore, uuid string) error {
	return h.onStore(ctx, s, func(ctx context.Context) error { return h.enroll(ctx, s, uuid) })
}

// enrolled serves or closes a disk's store, according to the result of enroll.
func (h *Host) enrolled(d *hostDisk, err error) error {
	if err != nil {
		return errors.Join(err, h.drop(d))
	}
	h.disks.inventory.Set(d.cfg.Path, mount.Entry{Store: d.store.ID().String(), Replaces: h.disks.inventory.Get(d.cfg.Path).Replaces})
	h.disks.inventory.SetRemoved(d.store.ID(), false)
	h.saveInventory()
	d.inUse, d.earlierSums = true, 0
	h.serveStore(d.store)
	return nil
}

// enroll writes the signature and the cluster's id, if it has one, to an open store, and registers the store.
func (h *Host) enroll(ctx context.Context, s *hostStore, uuid string) error {
	if uuid != "" {
		if err := s.SetClusterUUID(uuid); err != nil { // not fatal: the metadata identifies the store by its own id
			h.log.Warn("cannot write the cluster's id to a store", "path", s.Path(), "err", err)
		}
	}
	if err := s.WriteSignature(); err != nil {
		h.log.Warn("other programs may take a store's disk for blank", "path", s.Path(), "err", err)
	}
	err := registerStores(ctx, h.meta, h.restores, h.cfg.Name, []*hostStore{s}, h.log)
	if err == errBeforeFinish && h.marks != nil { // such metadata has no marks of clients
		h.marks.unvouched.Do(h.bindings.Lose)
	}
	return err
}

// create formats a store at path, which is the disk's path or the target of that symlink. It
// records the id first; otherwise the store would look foreign after a crash.
func (h *Host) create(d *hostDisk, path string) error {
	if err := h.checkPrepared(d); err != nil { // that store's id must stay recorded
		return err
	}
	id, e, cfg := ids.NewStoreID(), h.disks.inventory.Get(d.cfg.Path), h.sized(d.cfg)
	e.New, cfg.Path = id.String(), path
	h.disks.inventory.Set(d.cfg.Path, e)
	if err := h.disks.inventory.Save(); err != nil {
		return err
	}
	if _, err := h.prepareDisk(d, func() (string, error) { return path, mount.Create(cfg, id) }); err != nil {
		return err
	}
	h.log.Info("created a store", "store", id.Short(), "path", d.cfg.Path)
	h.probe(d)
	return d.probeErr
}

// report publishes the outcome of an attempt, and schedules the next one.
func (h *Host) report(d *hostDisk, err error) {
	old := d.problem.Load()
	if err == nil {
		d.hung.Store(nil)
		if d.problem.Store(nil); old != nil {
			h.wakeDelayReport()
			h.log.Info("a disk is now in use", "path", d.cfg.Path, "store", d.store.ID().Short())
		}
		return
	}
	if d.retry = diskBackoff.Next(d.retry); status.Of(err) == status.Unavailable {
		d.retry = 0 // waiting for a reply, not for the administrator
	}
	d.retryAt = time.Now().Add(d.retry)
	e := h.disks.inventory.Get(d.cfg.Path)
	p := h.problemOf(d, err, cmp.Or(old.GetSinceUnixNs(), time.Now().UnixNano()))
	if d.found.Device || d.probing != nil && strings.HasPrefix(d.cfg.Path, "/dev/") {
		p.Disk = drive.Describe(d.cfg.Path, drive.Under(d.cfg.Path))
	}
	p.Store, _ = hex.DecodeString(e.Store) // only for display
	var hung *pb.StoreUsage
	if len(p.Store) == len(ids.StoreID{}) && (errors.Is(err, errNoResponse) || errors.Is(err, errStillHeld)) {
		hung = &pb.StoreUsage{Store: p.Store, State: "hung: " + p.Why, Condition: pb.StoreUsage_HUNG, Disk: cmp.Or(d.recorded, p.Disk, &pb.Disk{Path: d.cfg.Path})}
		defer h.wakeDelayReport()
	}
	d.hung.Store(hung)
	if d.problem.Store(p); p.Why == old.GetWhy() {
		return
	}
	h.log.Error("a disk is not in use", "path", d.cfg.Path, "err", err)
	if d.found.Content == mount.OneStore && !d.waits() && hung == nil {
		e.RefusedStore, e.Refusal = d.found.Label.ID.String(), err.Error()
		h.disks.inventory.Set(d.cfg.Path, e)
		h.saveInventory()
	}
}

func (h *Host) problemOf(d *hostDisk, err error, sinceUnixNs int64) *pb.DiskProblem {
	p := &pb.DiskProblem{Path: d.cfg.Path, Why: err.Error(), DiskWorks: errors.As(err, &storeDelay{}), SinceUnixNs: sinceUnixNs,
		Remedy: "the host keeps trying; if the disk is damaged, replace it and run " + mount.FormatCommand(h.cfg.Name, d.cfg.Path, false)}
	if known := (*mount.Problem)(nil); errors.As(err, &known) {
		p.Why, p.Remedy = known.Why, known.Remedy
	} else if file := (*fs.PathError)(nil); errors.As(err, &file) && file.Path != d.cfg.Path && strings.HasPrefix(file.Path, filepath.Clean(h.cfg.Dir)+"/") {
		p.DiskWorks, p.Remedy = true, "the host keeps trying; repair the file system of the `dir` in host.toml, and keep this disk"
	} else if errors.Is(err, fs.ErrPermission) {
		p.DiskWorks, p.Remedy = true, "the host keeps trying; let it read and write this path (check the owner, the mode, write protection and any security policy), and keep this disk"
	}
	return p
}

// diskProblems returns the disk problems that `cairn status` shows.
func (h *Host) diskProblems() (out []*pb.DiskProblem) {
	for _, d := range h.disks.all() {
		if p := d.problem.Load(); p != nil {
			out = append(out, p)
		} else if h.starting() && !slices.ContainsFunc(h.inUse.all(), func(s *hostStore) bool { return s.Path() == d.cfg.Path }) {
			out = append(out, h.problemOf(d, errStillOpening, h.start.began.UnixNano()))
		}
	}
	return out
}

// retryDisks keeps trying the disks that are not in use.
func (h *Host) retryDisks(ctx context.Context) {
	for linux.Sleep(ctx, linux.UntilNext(probeEvery)) == nil {
		for _, d := range h.disks.all() {
			if h.disks.with(ctx, func() error { return h.retryDisk(ctx, d) }) != nil {
				return
			}
		}
	}
}

// retryDisk retries a disk if it has changed or its backoff has elapsed. It fails only when ctx
// ends.
func (h *Host) retryDisk(ctx context.Context, d *hostDisk) error {
	if h.reopenDamaged(d); d.inUse || !slices.Contains(h.disks.all(), d) {
		return nil
	}
	if d.opening != nil && d.waits() { // its disk may have begun or ceased to hang
		h.report(d, h.whyLate(d.opening))
	}
	if d.waits() || !h.probe(d) && time.Now().Before(d.retryAt) {
		return nil
	}
	c, err := h.viewCluster(ctx)
	if err == nil {
		err = h.use(ctx, c, d)
	}
	if ctx.Err() == nil {
		h.report(d, err)
	}
	return ctx.Err()
}
