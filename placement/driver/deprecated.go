package driver

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/keeper"
)

// Interfaces that have moved.
//
// Deprecated: Use [keeper.Machines] and [keeper.Meta].
type (
	Machines = keeper.Machines
	Meta     = keeper.Meta
)

// Mover is a keeper.Migrator without StopSending.
//
// Deprecated: Use [keeper.Migrator].
type Mover interface {
	Send(ctx context.Context, vm *pb.VM, to string) error
	Switch(ctx context.Context, bind *pb.BindVM) error
	Finish(ctx context.Context, vm *pb.VM) error
	Arrive(ctx context.Context, vm *pb.VM, at string) error
	Tell(ctx context.Context, vm *pb.VM, at string) error
	Land(ctx context.Context, vm *pb.VM) (how string, err error)
	Abandon(ctx context.Context, vm *pb.VM, at string) error
	GoBack(ctx context.Context, vm *pb.VM) error
}

type migrator struct{ Mover }

// StopSending refuses, so the guest resumes with the GoBack that follows the commit of the failure.
func (migrator) StopSending(context.Context, *pb.VM) error {
	return status.Errorf(status.Unsupported, "a Mover resumes a guest only with GoBack")
}

// KeeperConfig configures a Keeper.
//
// Deprecated: Use [keeper.Config].
type KeeperConfig struct {
	Host     string
	Machines Machines
	Mover    Mover // nil: VMs move by stop and start only
	Meta     Meta
	Log      *slog.Logger     // nil: slog.Default()
	Now      func() time.Time // nil: time.Now
}

// Keeper starts, stops and migrates the VMs of one host, as the replies to its heartbeats demand.
//
// Deprecated: Use [keeper.Keeper].
type Keeper struct {
	inner *keeper.Keeper
	meta  Meta
	log   *slog.Logger
}

// NewKeeper returns an idle keeper. Call Run to start it.
//
// Deprecated: Use [keeper.New].
func NewKeeper(cfg KeeperConfig) *Keeper {
	c := keeper.Config{Host: cfg.Host, Machines: cfg.Machines, Meta: cfg.Meta, Log: cmp.Or(cfg.Log, slog.Default()), Now: cfg.Now}
	if cfg.Mover != nil {
		c.Migrator = migrator{cfg.Mover}
	}
	return &Keeper{keeper.New(c), c.Meta, c.Log}
}

// Heard passes on the reply to a heartbeat. It does not block.
func (k *Keeper) Heard(rep *pb.RenewReply) { k.inner.Heard(rep) }

// Run acts on the replies until ctx ends.
func (k *Keeper) Run(ctx context.Context) { k.inner.Run(ctx) }

// Land resumes a VM that has migrated to this host.
func (k *Keeper) Land(ctx context.Context, vm *pb.VM) error { return k.inner.Land(ctx, vm) }

// Rebooted restarts a VM whose machine ended with a reboot of the host, unless it runs elsewhere.
func (k *Keeper) Rebooted(ctx context.Context, name string) {
	if err := k.inner.Rebooted(ctx, name); err != nil {
		k.log.Warn("cannot restart a VM after the host's reboot", "vm", name, "err", err)
	}
}

// endedTimeout limits the metadata calls of Ended.
const endedTimeout = 30 * time.Second

// Ended handles a machine that has exited on its own. A batch VM has then finished. Other VMs stay
// as they are, because the caller does not say whether the guest shut down or crashed.
func (k *Keeper) Ended(ctx context.Context, name, why string) {
	ctx, cancel := context.WithTimeout(ctx, endedTimeout)
	defer cancel()
	rep, err := k.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vm{Vm: name}})
	if err == nil && len(rep.Vms) == 1 && rep.Vms[0].GetNeeds().GetBatch() {
		err = k.inner.Ended(ctx, name, keeper.End{Why: why})
	}
	if err != nil && !errors.Is(err, status.NotFound) {
		k.log.Warn("cannot record the exit of a VM", "vm", name, "err", err)
	}
}
