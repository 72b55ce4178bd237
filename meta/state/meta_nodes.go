// This file holds what the state package knows about the metadata nodes themselves.

package state

import (
	"bytes"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/pb"
)

// SlowWrite is the latency of a log write (two syncs) at which a metadata node's disk counts as
// slow.
const SlowWrite = 500 * time.Millisecond

// MemberTraces collects what a state reveals about the metadata nodes of its cluster. The
// membership itself is in raft's configuration, which older backups do not contain.
type MemberTraces struct {
	Names   []string // sorted names of the nodes in the key list; nil if the cluster has no list
	Changed bool     // an event records that a node was added, replaced or removed
}

var memberChange = lazy.Regexp(`^metadata node (at \S+ added|\S+ replaced by .*|\S+ removed)$`)

// Pair examines one pair of the state.
func (t *MemberTraces) Pair(k, v []byte) {
	switch {
	case k[0] == tEvent:
		e := &pb.Event{}
		decode(v, e)
		t.Changed = t.Changed || memberChange().MatchString(e.What)
	case bytes.Equal(k, trustKey):
		list := &pb.Trust{}
		decode(v, list)
		for _, id := range list.Keys {
			if name, is := strings.CutPrefix(id.Name, MetaKind); is && id.RemovedUnixNs == 0 {
				t.Names = append(t.Names, name)
			}
		}
		slices.Sort(t.Names)
		t.Names = slices.Compact(t.Names)
	}
}
