package wire

import (
	"reflect"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
)

// Whatever a recycled request held, the next one has only what its frame says.
func TestRecycledRequestsKeepNothing(t *testing.T) {
	write := Request{Kind: Write, ID: 1, Count: 3, Sums: []uint32{1, 2, 3}, Data: make([]byte, 3*ids.BlockSize)}
	short := Request{Kind: Write, ID: 2, Count: 1, Sums: []uint32{4}, Data: make([]byte, ids.BlockSize)}
	for _, want := range []Request{write, short, {Kind: Read, ID: 3, Count: 1, Layer: 3, Chain: []ids.LayerID{2, 1}}, write, {Kind: Flush, ID: 4}} {
		frame := AppendRequest(nil, &want)
		h, err := ParseHeader(frame)
		if err != nil {
			t.Fatal(err)
		}
		got, err := DecodeRequest(h, frame[HeaderBytes:])
		if want.Data = nil; err != nil || !reflect.DeepEqual(*got, want) {
			t.Fatalf("decoded %+v, %v; want %+v", got, err, want)
		}
		got.Into, got.Loan, got.Tags = make([]byte, 1), new(Loan), make([]Tag, 1)
		got.Recycle()
	}
}

func TestRecycledRepliesKeepNothing(t *testing.T) {
	for id := range uint64(3) {
		r := NewReply(Read, id)
		if !reflect.DeepEqual(*r, Reply{Kind: Read, ID: id}) {
			t.Fatalf("a new reply is %+v", r)
		}
		r.Flags, r.Took, r.Data, r.Pooled, r.Entries = FlagDurable, 1, make([]byte, 1), true, make([]Entry, 1)
		r.Recycle()
	}
}
