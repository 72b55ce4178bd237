package state

import (
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
)

// This file excludes message texts from the state hash that nodes compare. Stored results and
// events contain messages, which another version may word differently. No state transition depends
// on them, so from state version 3 (WordlessFormat) on nodes compare their states without them;
// otherwise a rolling upgrade would report healthy nodes as diverged. A node's check of its own
// disk includes them (HashPair).

// Fields that hold message texts, directly or in nested messages.
const (
	fieldDetail, fieldMembers = 2, 6    // pb.Result
	fieldWhat, fieldOutcome   = 4, 40   // pb.Event
	fieldTask, fieldReason    = 800, 13 // pb.Result, and pb.Task
)

// HashWords returns the part of HashPair that is due to message texts (wrapping). It is 0 for most
// pairs.
func HashWords(key, val []byte) uint64 {
	if len(key) == 0 {
		return 0
	}
	var m proto.Message
	switch {
	case key[0] == tReply && (hasField(val, fieldDetail, fieldMembers) || hasField(val, fieldTask, fieldTask)):
		r := &pb.Result{}
		if proto.Unmarshal(val, r) != nil {
			return 0 // HashPair detects the corruption
		}
		r.Detail = ""
		for _, mr := range r.Members {
			mr.Detail = ""
		}
		if r.Task != nil {
			r.Task.Reason = ""
		}
		m = r
	case key[0] == tTask && hasField(val, fieldReason, fieldReason):
		t := &pb.Task{}
		if proto.Unmarshal(val, t) != nil {
			return 0
		}
		t.Reason = ""
		m = t
	case key[0] == tEvent && hasField(val, fieldWhat, fieldOutcome):
		e := &pb.Event{}
		if proto.Unmarshal(val, e) != nil {
			return 0
		}
		e.What, e.Outcome = "", ""
		m = e
	default:
		return 0
	}
	return HashPair(key, val) - HashPair(key, encode(m))
}

// hasField reports whether an encoded message has one of two fields.
func hasField(b []byte, a, or protowire.Number) bool {
	for len(b) > 0 {
		num, _, n := protowire.ConsumeField(b)
		if n < 0 {
			return true // decoding fails, too
		}
		if num == a || num == or {
			return true
		}
		b = b[n:]
	}
	return false
}
