// This file turns the faults of a node's files into those of a script, which stop and start the node as needed.

package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/proto/status"
)

// breakFiles injects a fault that changes a node's files. A node has one at a time, because a second one
// would take the first one's files for the originals.
func (c *Cluster) breakFiles(ctx context.Context, a fault.Action, name string) (func() error, error) {
	if other, busy := c.changing.LoadOrStore(name, a.Do); busy {
		return nil, status.Errorf(status.Unavailable, "it still has the fault %s", other)
	}
	undo, err := c.changeFiles(ctx, a, name)
	if undo == nil {
		c.changing.Delete(name)
		return nil, err
	}
	return func() error {
		defer c.changing.Delete(name)
		return undo()
	}, err
}

func (c *Cluster) changeFiles(ctx context.Context, a fault.Action, name string) (undo func() error, err error) {
	lasting := context.WithoutCancel(ctx) // a change that has begun must be complete
	switch a.Do {
	case fault.Wipe:
		return nil, c.wipe(ctx, name)
	case fault.Rollback:
		return c.rollback(lasting, name, a.How == "machine")
	case fault.SystemRollback:
		return c.rollbackSystem(lasting, name)
	case fault.Corrupt:
		share, _ := fault.Share(cmp.Or(a.How, "1%"))
		rng := rand.New(rand.NewPCG(c.cfg.Seed, uint64(a.At)))
		return nil, hitNothing(c.CorruptBlocks(lasting, name, func([]byte) bool { return rng.Float64() < share }))
	case fault.DamageIndex:
		return nil, hitNothing(c.DamageIndexes(lasting, name))
	case fault.DamageLog:
		return nil, c.whenSpare(ctx, name, func() error {
			return c.whileDown(name, c.Kill, func() error { return c.DamageLog(name) })
		})
	case fault.LateKey:
		return c.restartWith(name, func() (func() error, error) { return c.HideKey(name, "default") })
	case fault.Readdress:
		return nil, c.rebootWith(name, func() error { return c.Readdress(map[string]netip.Addr{name: c.unusedAddr()}) })
	case fault.Clone:
		return c.clone(lasting, name)
	}
	return c.changeDisk(lasting, a, name)
}

// changeDisk injects a fault into a host's first store.
func (c *Cluster) changeDisk(ctx context.Context, a fault.Action, host string) (undo func() error, err error) {
	n, err := c.configOf(host)
	if err != nil {
		return nil, err
	}
	paths := n.storePaths()
	if len(paths) == 0 || len(paths) == 1 && a.Do == fault.SwapDisks {
		return nil, status.Errorf(status.Invalid, "%s has too few stores for the fault %s", host, a.Do)
	}
	switch a.Do {
	case fault.SwapDisks:
		return nil, c.stopped(host, func() error { return c.SwapDisks(host, paths[0], paths[1]) })
	case fault.LateDisk:
		return c.restartWith(host, func() (func() error, error) { return c.HideDisk(ctx, host, paths[0], "") })
	case fault.WrongDisk:
		return c.restartWith(host, func() (func() error, error) { return c.HideDisk(ctx, host, paths[0], cmp.Or(a.How, "foreign")) })
	case fault.FailWriteback:
		return c.failWriteback(ctx, host, paths[0])
	}
	stores, err := c.Stores(ctx, host)
	if err != nil {
		return nil, status.Errorf(status.Unavailable, "cannot list its stores: %w", err)
	}
	if err := c.DeleteDisk(host, paths[0]); err != nil {
		return nil, err
	}
	return func() error { return c.replaceStores(ctx, host, stores) }, nil
}

// restartWith restarts a node with a fault that is undone while it runs.
func (c *Cluster) restartWith(name string, inject func() (undo func() error, err error)) (undo func() error, err error) {
	err = c.stopped(name, func() (err error) {
		undo, err = inject()
		return err
	})
	return undo, err
}

// stopped calls do while a node is stopped gracefully.
func (c *Cluster) stopped(name string, do func() error) error {
	return c.whileDown(name, c.Restart, do)
}

// whileDown ends a node's process with stop, and calls do before the supervisor restarts it.
func (c *Cluster) whileDown(name string, stop func(name string) error, do func() error) error {
	release, err := c.holdFor(name)
	if err != nil {
		return errors.Join(err, release())
	}
	if err = stop(name); err == nil || errors.Is(err, status.NotFound) { // already down
		err = do()
	}
	return errors.Join(err, release())
}

// whenSpare calls lose, which takes data from a node. For a metadata node it first waits until all have caught up,
// because Raft cannot survive that a majority forgets an entry.
func (c *Cluster) whenSpare(ctx context.Context, name string, lose func() error) error {
	if !isOf(name, fault.KindMeta) {
		return lose()
	}
	c.forgetting.Lock()
	defer c.forgetting.Unlock()
	ctx, cancel := context.WithTimeout(ctx, repairMaxWait)
	defer cancel()
	var applied uint64 // by any node, when they were first listed
	err := c.Await(ctx, "all metadata nodes have caught up", func(ctx context.Context) (bool, string, error) {
		var nodes []struct {
			Role, State string
			Applied     uint64
		}
		err := c.Query(ctx, &nodes, "meta", "ls")
		first, ready := applied == 0, err == nil
		for _, n := range nodes {
			if first {
				applied = max(applied, n.Applied)
			}
		}
		for _, n := range nodes {
			ready = ready && n.Role == "voter" && (n.State == "leader" || n.State == "follower") && n.Applied >= applied
		}
		return ready, fmt.Sprintf("%+v", nodes), err
	})
	if err != nil {
		return status.Errorf(status.Unavailable, "%s keeps its data: %v", name, err)
	}
	return lose()
}

func hitNothing(blocks int, err error) error {
	if blocks == 0 && err == nil {
		return status.Errorf(status.Unavailable, "its stores have no such blocks yet")
	}
	return err
}
