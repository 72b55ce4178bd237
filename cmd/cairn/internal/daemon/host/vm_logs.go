// This file keeps a VM's logs and console from a later VM of the same name and from a later tenant, and
// removes the directories of VMs that are gone.

package host

import (
	"context"
	"errors"
	"hash/crc32"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
)

const (
	sweepVMsEvery = 10 * time.Minute       // if no heartbeat gives a reason to do it earlier
	sweepVMsRetry = 10 * time.Second       // after a failure
	sweepVMsPoll  = time.Second            // for such a reason
	sweepVMsRest  = 100 * time.Millisecond // after a sweep, for each directory, to spare the metadata service
	vmOwnerWait   = 10 * time.Second       // for its answer
)

// vmDirs coordinates the users of the VMs' directories. The zero value is ready to use.
type vmDirs struct {
	// A name's lock is held from asking whose the directory is until it is theirs, so that an older answer
	// cannot replace a newer one.
	locks     [64]sync.Mutex
	readers   sync.Map      // the name of the VM, by the *context.CancelFunc that ends a reader
	disposals atomic.Uint64 // from the last heartbeat's reply
}

func (d *vmDirs) lock(name string) (unlock func()) {
	mu := &d.locks[crc32.ChecksumIEEE([]byte(name))%uint32(len(d.locks))]
	mu.Lock()
	return mu.Unlock
}

func (h *Host) vmDir() string { return filepath.Join(h.cfg.Dir, "vm") }

// claimDir makes a directory the VM's, and disconnects those who read it for an earlier owner. The
// name's lock must be held.
func (h *Host) claimDir(vm *pb.VM, create bool) error {
	o := machine.Owner{CreatedUnixNs: vm.CreatedUnixNs, Tenant: vm.GetNeeds().GetTenant(), TenantChanges: vm.TenantChanges}
	discarded, err := machine.Claim(h.vmDir(), vm.Name, o, create)
	if discarded {
		h.endReaders(vm.Name)
	}
	return err
}

func (h *Host) endReaders(name string) {
	h.vmDirs.readers.Range(func(end, of any) bool {
		if of == name {
			(*end.(*context.CancelFunc))()
		}
		return true
	})
}

// prepareVMDir must be called before a VM starts or arrives.
func (h *Host) prepareVMDir(vm *pb.VM) error {
	defer h.vmDirs.lock(vm.Name)()
	return h.claimDir(vm, true)
}

// currentVM returns a VM as the caller may see it. The name's lock must be held.
func (h *Host) currentVM(ctx context.Context, name string) (*pb.VM, error) {
	ctx, cancel := context.WithTimeout(ctx, vmOwnerWait)
	defer cancel()
	rep, err := h.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vm{Vm: name}, ForTenant: access.TenantOf(keyring.Caller(ctx))})
	if err != nil {
		return nil, err
	}
	return rep.Vms[0], nil
}

// asOwner lets the caller read the output of a VM. The returned context ends when the VM's directory goes
// to another VM or tenant. Unless it fails, the caller must call done.
func (h *Host) asOwner(ctx context.Context, name string) (_ context.Context, done func(), err error) {
	defer h.vmDirs.lock(name)()
	vm, err := h.currentVM(ctx, name)
	if err == nil {
		err = h.claimDir(vm, false)
	}
	if err != nil {
		return nil, nil, err
	}
	ctx, end := context.WithCancel(ctx)
	h.vmDirs.readers.Store(&end, name)
	return ctx, func() { h.vmDirs.readers.Delete(&end); end() }, nil
}

// crashOutput returns the end of a VM's output if the VM crashed on this host, and the caller may read
// its logs.
func (c *control) crashOutput(ctx context.Context, name string) []string {
	if access.Check(keyring.Caller(ctx), pb.HostControl_VMLog_FullMethodName, &pb.VMLogRequest{Vm: name}) != nil {
		return nil
	}
	defer c.h.vmDirs.lock(name)()
	vm, err := c.h.currentVM(ctx, name)
	if err != nil || vm.GetQueue().GetCrashedOn() != c.h.cfg.Name || c.h.claimDir(vm, false) != nil {
		return nil
	}
	return c.h.vms.LastLines(name)
}

// keepVMDirs sweeps the directories at the start, for what happened while this host was down, and again
// whenever a VM has been removed or has changed its tenant.
func (h *Host) keepVMDirs(ctx context.Context) {
	if (&control{h: h}).ready(ctx) != nil {
		return
	}
	var swept uint64
	var due time.Duration
	for rest := time.Duration(0); linux.Sleep(ctx, sweepVMsPoll+rest) == nil; {
		rest = 0
		if n := h.vmDirs.disposals.Load(); n != swept || linux.SinceBoot() >= due {
			names, err := machine.Dirs(h.vmDir())
			var deleted []*pb.DeletedVM
			for _, name := range names {
				err = errors.Join(err, h.sweepVMDir(ctx, name, &deleted))
			}
			swept, due, rest = n, linux.SinceBoot()+sweepVMsEvery, time.Duration(len(names))*sweepVMsRest
			if err != nil && ctx.Err() == nil {
				h.log.Warn("cannot clean up the directories of VMs yet", "err", err)
				due = linux.SinceBoot() + sweepVMsRetry
			}
		}
	}
}

// sweepVMDir discards the logs of a directory's earlier owner, or removes it if no VM of its name exists
// or can be undeleted. deleted caches the deleted VMs.
func (h *Host) sweepVMDir(ctx context.Context, name string, deleted *[]*pb.DeletedVM) error {
	defer h.vmDirs.lock(name)()
	vm, err := h.currentVM(ctx, name)
	if err == nil {
		return h.claimDir(vm, false)
	}
	if !errors.Is(err, status.NotFound) {
		return err
	}
	h.endReaders(name)
	named := func(d *pb.DeletedVM) bool { return d.Vm.Name == name }
	if !slices.ContainsFunc(*deleted, named) {
		ctx, cancel := context.WithTimeout(ctx, vmOwnerWait)
		defer cancel()
		rep, err := h.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_DeletedVms{DeletedVms: true}})
		if err != nil {
			return err
		}
		*deleted = rep.GetDeletedVms()
	}
	if slices.ContainsFunc(*deleted, named) {
		return nil
	}
	if _, err := h.currentVM(ctx, name); !errors.Is(err, status.NotFound) { // it may have been undeleted since the first query
		return err
	}
	return machine.RemoveDir(h.vmDir(), name)
}
