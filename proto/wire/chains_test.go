package wire

import (
	"slices"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

func readThrough(top ids.LayerID, layers int) *Request {
	q := &Request{Kind: Read, Count: 1, Layer: top}
	for i := range ids.LayerID(layers) {
		q.Chain = append(q.Chain, top-1-i)
	}
	return q
}

func decodeWith(t *testing.T, c *Chains, frame []byte) (*Request, error) {
	t.Helper()
	h, err := ParseHeader(frame)
	if err != nil {
		t.Fatal(err)
	}
	return c.DecodeRequest(h, frame[HeaderBytes:])
}

func TestDeepChainIsSentOnce(t *testing.T) {
	var sender, receiver Chains
	var reads []*Request
	for i := range 2*chainSlots + 1 {
		reads = append(reads, readThrough(ids.LayerID(2000+i), MaxLayers-1-i))
	}
	for _, q := range slices.Concat(reads, reads) { // each has lost its slot by its second turn
		first, again := sender.AppendRequest(nil, q), sender.AppendRequest(nil, q)
		if len(again) != HeaderBytes+requestFixed+4 {
			t.Fatalf("the second read has %d bytes", len(again))
		}
		a, err := decodeWith(t, &receiver, first)
		if err != nil {
			t.Fatal(err)
		}
		b, err := decodeWith(t, &receiver, again)
		if err != nil || b.Flags != 0 || !slices.Equal(b.Chain, q.Chain) || &a.Chain[0] != &b.Chain[0] {
			t.Fatalf("%+v, %v", b, err)
		}
	}
}

func TestShortChainIsSentAsBefore(t *testing.T) {
	var c Chains
	q := readThrough(99, FewLayers-1)
	for range 2 {
		if !slices.Equal(c.AppendRequest(nil, q), AppendRequest(nil, q)) {
			t.Fatal("earlier releases could not decode the frame")
		}
	}
}

func TestBadChainSlotIsRefused(t *testing.T) {
	var sender, receiver Chains
	q := readThrough(500, 100)
	first, again := sender.AppendRequest(nil, q), sender.AppendRequest(nil, q)
	refused := func(what string, c *Chains, frame []byte) {
		if got, err := decodeWith(t, c, frame); status.Of(err) != status.Invalid {
			t.Errorf("%s: %+v, %v", what, got, err)
		}
	}
	refused("an empty slot", &receiver, again)
	refused("no connection", nil, first)
	if _, err := decodeWith(t, &receiver, first); err != nil {
		t.Fatal(err)
	}
	q.Layer = q.Chain[0]
	refused("a chain above its layer", &receiver, sender.AppendRequest(nil, q))
	q.Layer, q.Kind = 500, Flush
	refused("a flush", &receiver, sender.AppendRequest(nil, q))
}
