// This file defines the engine's interface to its driver: operations and events in, actions out.

package volume

import (
	"time"

	"github.com/cairnstore/cairn/chunk/internal/buffers"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// OpKind is the type of a client operation.
type OpKind uint8

// The operations.
const (
	OpRead OpKind = iota
	OpWrite
	OpZero // the range reads as zeros afterwards, with byte granularity
	OpTrim // whole blocks inside the range may read as zeros
	OpFlush
	OpCopy  // copies into a clone the whole blocks that it reads from its origin
	OpRenew // rewrites whole blocks unchanged, encrypted with the current key
)

// copyBlocks is the unit of OpCopy. If an origin has any block of a unit, the whole unit is copied,
// unless it is all zeros.
const copyBlocks = 16

// Op is one client operation. The engine owns the Op and its Data until the Op appears in Out.Done. Data must
// not be a guest's memory, which could change after it was checksummed.
type Op struct {
	Kind OpKind
	FUA  bool // complete only once durable
	Tail bool // may reach beyond the limit of a shrink
	// Allocate makes an OpZero write real zeros, so that later writes there need no new space.
	Allocate bool
	// Header marks an operation on the encryption header (see HeaderOffset). Origin 0 selects the
	// volume's own header; n selects that of the n-th origin, which can only be read.
	Header bool
	Origin int
	// Frozen makes a read of the volume's own header return it as of the snapshot Layer. The read
	// fails with NotFound if the snapshot is gone or its layers have changed meanwhile.
	Frozen bool
	Layer  ids.LayerID
	Off    uint64 // bytes
	Len    uint64 // bytes
	Data   []byte // Write: payload. Read: Len bytes to fill
	// Exchange lets the engine replace the Data of a read by a buffer that holds the result, which saves a copy.
	// The submitter then finds the result in Data as usual, and calls Release.
	Exchange bool

	// States, if set, makes a read report allocation status instead of data: one byte per whole
	// block, BlockData or BlockHole.
	States []byte

	User any // the submitter; the gateway expects a Completer

	// Waited is how long the request had already spent in the gateway. It counts towards
	// Slow.Total.
	Waited time.Duration

	parts     int           // unfinished pieces; > 0 during admission
	failed    status.Kind   // first failure
	stored    bool          // a store takes part in the operation and would refuse an older epoch
	exposed   bool          // it touched a chunk below its minimum of in-sync replicas: a flush precedes the answer
	answered  bool          // already in Out.Done; anything that still refers to it is late
	passed    bool          // it has had its turn in the backlog and the throttle, and a freeze has held it
	exchanged bool          // Data is from package buffers
	cost      int           // of a read, in the window
	whole     *Op           // the operation of which it is a part (long_zeroing.go), or nil
	next      *Op           // wait queue
	at        time.Duration // time of submission
}

// Exchanged reports whether a finished read has replaced its Data. The submitter's own buffer is then unused.
func (op *Op) Exchanged() bool { return op.exchanged }

// Release recycles the Data of a finished operation if it was exchanged. Nothing may use it afterwards.
func (op *Op) Release() {
	if op.exchanged {
		buffers.Put(op.Data)
		op.Data, op.exchanged = nil, false
	}
}

// Allocation states of a block (Op.States).
const (
	BlockData byte = iota // the block has data, or may have
	BlockHole             // the block reads as zeros and takes no space
)

// Done is a finished operation.
type Done struct {
	Op     *Op
	Status status.Kind
}

// Completer receives finished operations. Op.User holds the Completer that submitted the operation.
// The gateway calls it without holding the engine's lock.
type Completer interface{ Complete(ds []Done) }

// Send is a request for one replica. It must go over connection Gen and no other; if Gen is no
// longer the live connection, the request must be dropped. The request and its Data belong to the
// connection until the reply or Down arrives.
type Send struct {
	Replica int
	Gen     uint64
	Req     *wire.Request // incomplete until Out.Prepare
	payload *payload
}

// LinkAction tells the driver to open or close the connection to a replica.
type LinkAction struct {
	Replica int
	Open    bool
}

// MetaCall is a request to the metadata service. The driver answers it with exactly one MetaDone,
// which may take arbitrarily long.
type MetaCall struct {
	Allocate *pb.Allocate
	Charge   *pb.ChargeChunks
	Change   *pb.ChangeMembers
	Move     *pb.MoveChunks
	Detach   *pb.Detach
	HandOver *pb.HandOver
	Prune    *pb.PruneLayer
	Keep     *pb.KeepLayer
	Recover  *pb.RecoverVolume
	Look     bool // deliver the volume's current metadata as a Refresh, followed by the MetaDone
}

// Out collects the actions of one or more steps. The driver carries them out after releasing its
// lock, in any order: sends are independent of each other. It calls Prepare first.
type Out struct {
	Sends   []Send
	Done    []Done
	Meta    []*MetaCall
	Links   []LinkAction
	Freezes []FreezeNews
	Listed  []Listed
	Cache   []*CacheCall // only with Config.Cache

}

// Reset empties o, keeping its memory.
func (o *Out) Reset() {
	clear(o.Sends)
	clear(o.Done)
	clear(o.Freezes)
	clear(o.Listed)
	o.Cache = nil
	o.Sends, o.Done, o.Meta, o.Links, o.Freezes, o.Listed = o.Sends[:0], o.Done[:0], o.Meta[:0], o.Links[:0], o.Freezes[:0], o.Listed[:0]
}

// Event is an input to Engine.Step.
type Event interface{ event() }

// The events.
type (
	// Submit delivers client operations.
	Submit struct{ Ops []*Op }
	// Up reports that a connection to a replica is ready. Gen identifies the connection and is
	// higher than that of all earlier ones.
	Up struct {
		Replica int
		Gen     uint64
	}
	// Down reports that connection Gen is lost, along with its outstanding replies.
	Down struct {
		Replica int
		Gen     uint64
		Why     string
	}
	// Lost reports that reconnecting to a replica failed on every path.
	Lost struct {
		Replica int
		Why     string
	}
	// Replies delivers replies received over connection Gen.
	Replies struct {
		Replica int
		Gen     uint64
		Replies []*wire.Reply
		intact  []*wire.Reply // some of them, in order; see Verify
	}
	// MetaDone answers a MetaCall.
	MetaDone struct {
		Call   *MetaCall
		Result *pb.Result
		Err    error // a status error; Unavailable and Unknown are retried
	}
	// Lease extends the right to serve reads until a time on the engine's clock. If Asked is set,
	// metadata has granted a renewal that was sent at that time, which confirms the earlier reads.
	Lease struct{ Until, Asked time.Duration }
	// Refresh delivers the volume's current metadata: its size, its members and, if requested, its
	// chunk map as of the same moment.
	Refresh struct {
		Volume *pb.Volume
		Map    *Map // nil: not requested
	}
	// Tick advances time, and must arrive at least every 100 ms. Beside is the number of volumes on
	// the gateway.
	Tick struct{ Beside int }
	// Detach asks the engine to drain, flush and release the volume. With Force it releases the
	// volume at once, as if the gateway had crashed: unfinished operations fail with Shutdown,
	// acknowledged writes are on every in-sync member, and the next attach makes the members
	// identical and durable.
	Detach struct{ Force bool }
	// Stay cancels a Detach that has not completed, so that the volume keeps serving.
	Stay struct{}
	// HandOver asks the engine to drain, flush and transfer the volume to another host's gateway
	// session. An empty Host cancels the handover if that is still possible, and the volume keeps
	// serving.
	HandOver struct{ Host, Session string }
	// Fence reports that the epoch is over.
	Fence struct {
		Why    string
		Fenced bool // another writer has the volume; otherwise this side is shutting down
	}
)

func (*Submit) event()   {}
func (*Up) event()       {}
func (*Down) event()     {}
func (*Lost) event()     {}
func (*Replies) event()  {}
func (*MetaDone) event() {}
func (*Lease) event()    {}
func (*Refresh) event()  {}
func (*Tick) event()     {}
func (*Detach) event()   {}
func (*Stay) event()     {}
func (*HandOver) event() {}
func (*Fence) event()    {}
