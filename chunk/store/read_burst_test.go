package store

import (
	"bytes"
	"slices"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// heldPrompt keeps clients' reads, which it has performed already.
type heldPrompt struct {
	disk.Disk
	held []*disk.Op
	t    *testing.T
}

func (d *heldPrompt) Submit(op *disk.Op) {
	if !op.Prompt {
		d.Disk.Submit(op)
		return
	}
	if err := disk.ReadAt(d.Disk, op.Bufs[0], op.Off); err != nil {
		d.t.Error(err)
	}
	d.held = append(d.held, op)
}

// replyBatches records each call of a sink.
type replyBatches [][]*wire.Reply

func (b *replyBatches) Replies(rs []*wire.Reply) { *b = append(*b, slices.Clone(rs)) }

// A read that fails, or has to be repeated, does not affect the others of its burst.
func TestBurstOfReadsIsAnsweredInOneBatch(t *testing.T) {
	d := &heldPrompt{Disk: formatMem(t), t: t}
	s, err := Open(Config{Disk: d, BootID: testBoot})
	if err != nil {
		t.Fatal(err)
	}
	const reads, failed, garbled = 5, 1, 3
	mustOK(t, ask(s, put(1, 0, reads, 1, 10)))
	var got replyBatches
	for i := range reads {
		s.Submit([]*wire.Request{{Kind: wire.Read, ID: uint64(i), Volume: 1, Chunk: 1, Block: ids.Block(i), Count: 1}}, &got)
	}
	d.held[garbled].Bufs[0][0]++
	var burst disk.Burst
	for i, op := range d.held {
		burst.Complete(op, map[int]error{failed: syscall.EIO}[i])
	}
	if burst.End(); len(got) != 2 || len(got[0]) != 1 || got[0][0].ID != garbled || len(got[1]) != reads-1 {
		t.Fatalf("the replies came as %v", got)
	}
	for _, r := range slices.Concat(got...) {
		if r.ID == failed && r.Status != status.Corrupt || r.ID != failed && !bytes.Equal(r.Data, blockOf(10+r.ID)) {
			t.Errorf("read %d has the status %v, or wrong data", r.ID, r.Status)
		}
	}
}

func TestReadsFromMemoryAreAnsweredAsTheyGo(t *testing.T) {
	s, err := Open(Config{Disk: formatMem(t), BootID: testBoot})
	if err != nil {
		t.Fatal(err)
	}
	const reads = 2*earlyBlocks + 1
	mustOK(t, ask(s, put(1, 0, reads, 1, 10)))
	var batch []*wire.Request
	for i := range reads {
		batch = append(batch, &wire.Request{Kind: wire.Read, ID: uint64(i), Volume: 1, Chunk: 1, Block: ids.Block(i), Count: 1})
	}
	var got replyBatches
	if s.Submit(batch, &got); len(got) != 3 || len(got[0]) != earlyBlocks || len(got[1]) != earlyBlocks || len(got[2]) != 1 {
		t.Fatalf("the replies came in %d batches", len(got))
	}
	for i, r := range slices.Concat(got...) {
		if r.ID != uint64(i) || !bytes.Equal(r.Data, blockOf(10+r.ID)) {
			t.Errorf("reply %d is for read %d, or has wrong data", i, r.ID)
		}
	}
}
