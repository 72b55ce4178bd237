// This file makes one store compress, and changes the settings of compression.

package lifecycle

import (
	"bytes"
	"context"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

func compressionOperations() []*operation {
	return []*operation{
		{name: "compress", args: []argument{argHost}, weight: 1, slow: true, event: onSubject(compress),
			draw: func(g *generator) []string { return when(g.storeSize != smallStore, quietHost(g)) }},
		{name: "store-compression", args: []argument{"on|off"}, commands: []string{"store compression"}, weight: 1, calls: 2, plan: planStoreCompression,
			draw: func(g *generator) []string { return all(g.oneOf("on", "off")) }},
		{name: "set-compression", args: []argument{argVolume, "on|off"}, commands: []string{"volume set"}, weight: 2, calls: 3, plan: planVolumeCompression,
			draw: func(g *generator) []string { return all(g.volume(nil), g.oneOf("on", "off")) }},
	}
}

// queueCompression queues the step "compress" once it is due, so that most of the round meets compressed blocks.
func (g *generator) queueCompression() {
	if g.compressAt == 0 || g.coverage.steps < g.compressAt || g.episode.usual != nil {
		return
	}
	if args := operationNamed("compress").draw(g); args != nil {
		g.compressAt, g.queue = 0, append(g.queue, Step{Op: "compress", Args: args})
	}
}

func planStoreCompression(r *round, a []string) *command {
	return when(r.hasCompression, &command{args: []string{"store", "compression", "--set", a[0]}, promised: true,
		then: func(ctx context.Context, _ string) error {
			reply, err := r.query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
			if err == nil && state.OnOff(reply.Compression) != a[0] {
				return violated(settings, "compression was turned %s with status 0, and has not changed", a[0])
			}
			return err
		}})
}

func planVolumeCompression(r *round, a []string) *command {
	v := r.usable(a[0])
	if v == nil || !r.hasCompression {
		return nil
	}
	return &command{args: []string{"volume", "set", v.name, "--compression", a[1]}, volumes: a[:1], promised: true, busy: true,
		effect: onVolume(a[0], func(v *volume) { v.uncompressed = a[1] == "off" })}
}

const (
	// A store compresses once a fifth of it and three segments are new.
	beyondAFifth = 64 << 20
	// fillerSaves is more than the blocks of guests can.
	fillerSaves = 8 << 20
)

// compress fills a store of a host until it compresses the filler, and so has done the older blocks of guests. The
// other stores get compressed blocks only as copies.
func compress(ctx context.Context, r *round, d *daemon) error {
	if !r.hasCompression || r.storeSize == smallStore {
		return errSkipped
	}
	if _, err := r.insist(ctx, "store", "compression", "--set", "on"); err != nil {
		return err
	}
	if err := inOrder(ctx, r.returnToService, r.allGuestsWrite); err != nil {
		return err
	}
	size, before := int64(0), r.savedBytes()
	for _, s := range r.hostState(d.name).GetStores() {
		size = max(size, int64(s.Usage.GetUsableBytes()/5+beyondAFifth))
	}
	if size == 0 {
		return errSkipped
	}
	await := func(saves bool, what string) func(context.Context) error {
		return func(ctx context.Context) error {
			return r.eventually(ctx, func() error {
				if err := r.observe(ctx); err != nil {
					return final(err)
				}
				if (r.savedBytes() >= before+fillerSaves) == saves {
					return nil
				}
				return violated(space, "%d MiB of compressible data were %s %s, and the stores save %d bytes", size>>20, what, d.name, r.savedBytes())
			})
		}
	}
	err := inOrder(ctx,
		func(ctx context.Context) error { return r.attachFiller(ctx, d.name, chunkBytes, 1) },
		func(ctx context.Context) error { return r.stackFiller(ctx, d.name, size) }, await(true, "written to"),
		func(ctx context.Context) error { return r.discard(ctx, filler) }, await(false, "removed from"))
	if err != nil {
		return err
	}
	r.coverage.saved = max(r.coverage.saved, r.savedBytes())
	r.trace("  compression saves %d bytes of the guests' blocks", r.savedBytes())
	return r.verifyAll(ctx, d.name)
}

// stackFiller writes compressible data over snapshots of the filler's only chunk, so that one store gets it all.
func (r *round) stackFiller(ctx context.Context, host string, size int64) error {
	piece := bytes.Repeat([]byte(filler+"\n\n"), 1<<17)
	for ; size > 0; size -= chunkBytes {
		err := r.asGuest(ctx, host, filler, func(disk *openExport) error {
			for at := int64(0); at < min(size, chunkBytes); at += int64(len(piece)) {
				if _, err := disk.WriteAt(piece, at); err != nil {
					return violated(data, "a write to %s on %s fails: %v", filler, host, err)
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
		if _, err := r.insist(ctx, "volume", "snapshot", "create", filler); err != nil {
			return err
		}
	}
	return nil
}

// savedBytes returns what compression saves on all stores, as the metadata had it last.
func (r *round) savedBytes() (sum uint64) {
	for _, h := range r.hostStates {
		for _, s := range h.Stores {
			sum += s.Usage.GetSavedBytes()
		}
	}
	return sum
}
