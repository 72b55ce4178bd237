package gateway

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// outside is about a volume that a client on a machine that is no host has open here. It
// goes to another gateway when this one is gone, and does not wait for a lease then: reads
// are confirmed by the copies instead (meta/state/outside.go). A chunk is needed for that, so
// the first attach makes one.
type outside struct {
	client   string        // "": nobody outside
	began    time.Duration // this epoch
	unleased atomic.Bool   // the engine is told of no lease

	mu      sync.Mutex    // guards what follows
	told    bool          // metadata knows that no lease runs
	telling bool          // it is being told
	until   time.Duration // by then the last one has ended that the engine was told of; 0: there was none
}

// chunkless is how long reads wait for a first chunk to confirm them. Then they get a lease.
const chunkless = 3 * time.Second

// AttachFor is Attach for a client outside. afterEpoch: its last one, on a gateway that is
// gone; 0: it has the volume nowhere.
func (g *Gateway) AttachFor(ctx context.Context, name, client string, afterEpoch uint32, takeover bool) (*Volume, error) {
	v, err := g.keep(ctx, &pb.Attach{Volume: name, Client: client, AfterEpoch: afterEpoch, Takeover: takeover})
	if err == nil && v.outside.client != client {
		err = status.Errorf(status.Unsupported, "volume %s cannot be served to other machines yet: upgrade all metadata nodes first", name)
	}
	return v, err
}

// opensFor refuses an attach for a client outside where somebody else has the volume.
func (v *Volume) opensFor(at *pb.Attach) error {
	if at.Client == "" || at.Client == v.outside.client {
		return nil
	}
	by := "programs of that host"
	if v.outside.client != "" {
		by = v.outside.client
	}
	return status.Errorf(status.Held, "volume %s is attached on host %s for %s: `cairn volume detach %s` takes it away", v.name, v.g.cfg.Host, by, v.name)
}

// Client is who outside has a volume open; "": nobody.
func (v *Volume) Client() string { return v.outside.client }

// Settle tells metadata at once, and not with the next renewal, that a client's volume which
// serves now needs no lease.
func (v *Volume) Settle() {
	if v.unlease(linux.SinceBoot()) {
		v.tellUnleased(renewTimeout)
	}
}

// unlease has reads confirmed by copies as soon as there is a chunk. When it reports
// that no lease runs any more, the caller must call tellUnleased.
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
		o.until = time.Duration(v.leased.Load()) + 1 // the engine was told of no longer one
	}
	o.telling = now >= o.until
	return o.telling
}

// tellUnleased tells metadata that no lease runs.
func (v *Volume) tellUnleased(timeout time.Duration) {
	ctx, cancel := context.WithTimeout(v.ctx, timeout)
	defer cancel()
	_, err := v.g.cfg.Meta.Do(ctx, &pb.Command{Op: &pb.Command_LendVolume{LendVolume: &pb.LendVolume{VolumeId: uint64(v.id), Epoch: uint32(v.epoch), Unleased: true}}})
	o := &v.outside
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.told, o.telling = err == nil, false; !o.told { // again with the next renewal
		v.g.log.Info("metadata does not know yet that a volume needs no lease", "volume", v.name, "err", err)
	}
}

// firstChunk gives a client's volume a chunk, if it had none when this epoch began, without
// changing what it shows. Nobody can have opened the volume yet: this is its first operation,
// and all others take effect after it.
func (v *Volume) firstChunk() {
	if v.outside.client == "" || v.outside.told {
		return
	}
	op := &volume.Op{Kind: volume.OpWrite, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize), User: make(waiter, 1)}
	if v.clone { // it may show something there
		op.Kind, op.Data = volume.OpCopy, nil
	}
	v.Submit([]*volume.Op{op}) // in vain: it reads with a lease (unlease)
}

func (v *Volume) confirmable() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.engine.Confirmable()
}
