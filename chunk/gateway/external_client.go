// This file serves volumes to external clients: machines that are not hosts of the cluster.

package gateway

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// outside is the state of a volume that an external client has open here. If this gateway fails,
// the client moves to another one without waiting for a lease to expire. Reads are therefore
// confirmed by the replicas instead of a lease (see LendVolume in meta/state). Confirmation needs a
// chunk, so the first attach creates one.
type outside struct {
	client   string        // "": no external client
	began    time.Duration // start of this epoch
	unleased atomic.Bool   // the engine is given no lease

	mu      sync.Mutex    // guards what follows
	told    bool          // metadata knows that no lease is running
	telling bool          // that update is in flight
	until   time.Duration // the last lease given to the engine has expired by then; 0: there was none
}

// chunkless is how long reads wait for a first chunk that can confirm them. After that they get a
// lease.
const chunkless = 3 * time.Second

// AttachFor is Attach for an external client. afterEpoch is the client's last epoch, on a gateway
// that has failed, or 0 if the client has the volume nowhere.
func (g *Gateway) AttachFor(ctx context.Context, name, client string, afterEpoch uint32, takeover bool) (*Volume, error) {
	v, err := g.keep(ctx, &pb.Attach{Volume: name, Client: client, AfterEpoch: afterEpoch, Takeover: takeover})
	if err == nil && v.outside.client != client {
		err = status.Errorf(status.Unsupported, "volume %s cannot be served to other machines yet; upgrade every machine, then run `cairn upgrade finish`", name)
	}
	if err == nil && afterEpoch == 0 {
		g.survivors.set(name, noSurvivor)
	} else if err == nil && afterEpoch < uint32(v.epoch) {
		g.survivors.raise(name, runningSurvivor)
		v.recordLostWrites()
	}
	g.AwaitSaved()
	return v, err
}

// ClientSince tells a volume in which epoch its external client was first served, or 0 if that is unknown.
// The client's flushes fail if a later epoch, on any host, has given up unflushed writes, or if an origin has
// been recovered since.
func (v *Volume) ClientSince(epoch uint32) {
	if epoch > 0 && (epoch < uint32(v.lossEpoch) || epoch <= v.recoveries.epoch) {
		v.g.survivors.raise(v.name, affectedSurvivor)
	}
}

// opensFor refuses an attach for an external client if the volume is attached for another user.
func (v *Volume) opensFor(at *pb.Attach) error {
	if at.Client == "" || at.Client == v.outside.client {
		return nil
	}
	by := "local clients"
	if v.outside.client != "" {
		by = v.outside.client
	}
	return status.Errorf(status.Held, "volume %s is attached on host %s for %s; detach it with `cairn volume detach %s`", v.name, v.g.cfg.Host, by, v.name)
}

// Client returns the name of the external client that has the volume open, or "".
func (v *Volume) Client() string { return v.outside.client }

// Settle reports to metadata immediately, instead of with the next renewal, that an external
// client's volume is serving and needs no lease.
func (v *Volume) Settle() {
	if v.unlease(linux.SinceBoot()) {
		v.tellUnleased(renewTimeout)
	}
}

// unlease switches reads to confirmation by the replicas as soon as there is a chunk. If it returns
// true, no lease is running any more and the caller must call tellUnleased.
func (v *Volume) unlease(now time.Duration) bool {
	o := &v.outside
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.client == "" || o.told || o.telling {
		return false
	}
	switch can := v.confirmable(); {
	case !can:
		o.unleased.Store(now-o.began < chunkless)
		return false
	case !o.unleased.Swap(true):
		o.until = time.Duration(v.leased.Load()) + 1 // the engine was given no later lease
	}
	o.telling = now >= o.until
	return o.telling
}

// tellUnleased records in metadata that no lease is running.
func (v *Volume) tellUnleased(timeout time.Duration) {
	ctx, cancel := context.WithTimeout(v.ctx, timeout)
	defer cancel()
	_, err := v.g.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_LendVolume{LendVolume: &pb.LendVolume{VolumeId: uint64(v.id), Epoch: uint32(v.epoch), Unleased: true}}})
	o := &v.outside
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.told, o.telling = err == nil, false; !o.told { // retried with the next renewal
		v.g.log.Info("cannot yet record in the metadata that a volume needs no lease", "volume", v.name, "err", err)
	}
}

// firstChunk allocates a chunk for an external client's volume that had none when this epoch began,
// without changing its contents. No client can have opened the volume yet, so this is its first
// operation and all others take effect after it.
func (v *Volume) firstChunk() {
	if v.outside.client == "" || v.outside.told {
		return
	}
	op := &volume.Op{Kind: volume.OpWrite, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize), User: make(waiter, 1)}
	if v.clone { // the origin may have data there
		op.Kind, op.Data = volume.OpCopy, nil
	}
	v.Submit([]*volume.Op{op}) // if this fails, reads use a lease (see unlease)
}

func (v *Volume) confirmable() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.engine.Confirmable()
}
