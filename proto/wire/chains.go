package wire

import (
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Chains lets a connection send a long chain of layers once instead of with every read. Each end of
// the connection has one, and passes every request through it in the order of the stream. The zero
// value is ready for use.
//
// A frame with FlagChainSlot has the number of a slot before its chain. If a chain follows, it
// replaces the slot's. Otherwise the slot's chain is meant. Only chains that the first two releases
// would refuse anyway are sent this way.
type Chains struct {
	slots [chainSlots][]ids.LayerID
	next  uint32 // the slot that the sender replaces next
}

// chainSlots suffices for a volume and all its origins.
const chainSlots = 16

// slotFor returns the slot of a chain, and the layers that must be sent to fill it.
func (c *Chains) slotFor(chain []ids.LayerID) (slot uint32, send []ids.LayerID) {
	for i, old := range &c.slots {
		if len(old) == len(chain) && &old[0] == &chain[0] {
			return uint32(i), nil
		}
	}
	slot, c.next = c.next, (c.next+1)%chainSlots
	c.slots[slot] = chain
	return slot, chain
}

// decode sets the chain of q from the end of its frame's body, and validates it. The reads that
// refer to one slot share a slice.
func (c *Chains) decode(q *Request, b []byte) error {
	var slot *[]ids.LayerID
	if q.Flags&FlagChainSlot != 0 {
		if c == nil || len(b) == 0 || le.Uint32(b) >= chainSlots {
			return status.Errorf(status.Invalid, "%s request without a valid slot for its layer chain", q.Kind)
		}
		slot, b = &c.slots[le.Uint32(b)], b[4:]
		q.Flags &^= FlagChainSlot
	}
	switch {
	case len(b) > 0:
		q.Chain = make([]ids.LayerID, len(b)/4)
		for i := range q.Chain {
			q.Chain[i] = ids.LayerID(le.Uint32(b[4*i:]))
		}
		if !q.Chained() {
			return status.Errorf(status.Invalid, "%s request with a layer chain that is not in descending order", q.Kind)
		}
		if slot != nil {
			*slot = q.Chain
		}
	case slot != nil:
		if q.Chain = *slot; q.Kind != Read || len(q.Chain) == 0 || q.Chain[0] >= q.Layer {
			return status.Errorf(status.Invalid, "%s request that refers to an unknown or unsuitable layer chain", q.Kind)
		}
	}
	return nil
}
