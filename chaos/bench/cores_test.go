package bench

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/chunk/stream"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// cores is an engine and three stores on one goroutine. The first store is local; frames
// go to and from the others.
type cores struct {
	t      *testing.T
	engine *volume.Engine
	out    volume.Out
	sends  []volume.Send
	stores [replicas]*coreStore
	wire   bytes.Buffer
	frames *stream.Reader
	last   stream.Frame
	op     volume.Op
	ops    []*volume.Op
	block  []byte
}

type coreStore struct {
	*store.Store
	asked   []*wire.Request
	replies []*wire.Reply
}

func (s *coreStore) Replies(rs []*wire.Reply) { s.replies = append(s.replies, rs...) }

// flat is an in-memory disk whose only cost is copying.
type flat []byte

func (d flat) Size() int64  { return int64(len(d)) }
func (d flat) Close() error { return nil }

func (d flat) ReadNow(b []byte, off int64) bool { return copy(b, d[off:]) == len(b) }

func (d flat) Submit(op *disk.Op) {
	off := int(op.Off)
	for _, b := range op.Bufs {
		if op.Kind == disk.Read {
			off += copy(b, d[off:])
		} else {
			off += copy(d[off:], b)
		}
	}
	op.Done(nil)
}

func newCores(t *testing.T) *cores {
	c := &cores{t: t, block: slices.Clone(someBlock)}
	c.frames, c.ops = stream.NewReader(&c.wire), []*volume.Op{&c.op}
	v, chunk := &pb.Volume{Id: 1, Name: "v", SizeBytes: 64 << 20, ChunkBytes: 64 << 20, Epoch: 1, Revision: 1}, &pb.Chunk{Id: 1}
	for i := range c.stores {
		id, d := ids.StoreID{byte(i + 1)}, make(flat, 128<<20)
		must(t, store.Make(d, store.Format{ID: id, Incarnation: 1, SegmentBytes: 4 << 20}))
		s, err := store.Open(store.Config{Disk: d, BootID: "format"})
		must(t, err)
		c.stores[i] = &coreStore{Store: s}
		v.Members = append(v.Members, &pb.Member{Store: id[:], Incarnation: uint64(s.Incarnation()), Host: string(rune('a' + i)), InSync: true})
		chunk.Stores = append(chunk.Stores, id[:])
	}
	var err error
	c.engine, err = volume.New(0, volume.Config{Host: "a", Volume: v, Chunks: []*pb.Chunk{chunk}}, &c.out)
	must(t, err)
	for i := range c.stores {
		c.engine.Step(0, &volume.Up{Replica: i, Gen: 1}, &c.out)
	}
	if c.step(&volume.Lease{Until: time.Hour}); c.engine.State() != volume.Serving {
		t.Fatalf("the engine does not serve: %s", c.engine.Info().Why)
	}
	return c
}

// do runs the operation that a line of the budget names.
func (c *cores) do(operation string) {
	if operation == "read" {
		c.submit(volume.OpRead)
		return
	}
	if c.submit(volume.OpWrite); operation == "write+flush" {
		c.submit(volume.OpFlush)
	}
}

func (c *cores) submit(kind volume.OpKind) {
	if c.op = (volume.Op{Kind: kind}); kind != volume.OpFlush {
		c.op.Len, c.op.Data = ids.BlockSize, c.block
	}
	if c.step(&volume.Submit{Ops: c.ops}); len(c.out.Done) != 1 || c.out.Done[0].Status != status.OK {
		c.t.Fatalf("answered with %+v", c.out.Done)
	}
	c.out.Reset()
}

// step delivers an event and everything that follows from it.
func (c *cores) step(ev volume.Event) {
	c.engine.Step(time.Second, ev, &c.out)
	for len(c.out.Sends) > 0 {
		c.out.Prepare()
		c.sends, c.out.Sends = c.out.Sends, c.sends[:0]
		for _, send := range c.sends {
			s, remote := c.stores[send.Replica], send.Replica > 0
			q, err := send.Req, error(nil)
			if remote {
				q, err = c.frame(append(wire.AppendRequest(c.wire.AvailableBuffer(), q), q.Data...)).Request()
			}
			s.asked = append(s.asked[:0], q)
			s.Submit(s.asked, s)
			if remote && err == nil {
				f := c.frame(wire.AppendReply(c.wire.AvailableBuffer(), s.replies[0]))
				if s.replies[0].Recycle(); q.Kind == wire.Write { // as a chunk server does
					q.Recycle()
				}
				s.replies[0], err = f.Reply()
			}
			if err != nil {
				c.t.Fatal(err)
			}
			c.engine.Step(time.Second, &volume.Replies{Replica: send.Replica, Gen: 1, Replies: s.replies}, &c.out)
			s.replies = s.replies[:0]
		}
	}
}

func (c *cores) frame(b []byte) *stream.Frame {
	c.wire.Write(b)
	err := c.frames.Fill()
	f, whole, ferr := c.frames.Next()
	if c.last = f; err != nil || ferr != nil || !whole {
		c.t.Fatal("no whole frame: ", err, ferr)
	}
	return &c.last
}
