// This file makes some stores look to remote gateways like those of a release without ranges and durable writes.

package sim

import (
	"slices"

	"github.com/cairnstore/cairn/proto/wire"
)

// lacksRanges holds for every other store in every fourth run.
func (n *node) lacksRanges() bool { return n.w.cfg.Seed%4 == 0 && n.index%2 == 0 }

// downgradeRequest removes what an older store would ignore, and reports what it would refuse.
func (n *node) downgradeRequest(q *wire.Request) *wire.Request {
	switch {
	case !n.lacksRanges():
	case q.Kind == wire.Newer || q.Kind == wire.List:
		q.Flags &^= wire.FlagRanges
	case q.Kind == wire.Write || q.Kind == wire.Flush:
		q.Flags &^= wire.FlagDurable | wire.FlagNoSync
	case q.Kind == wire.Chunks || slices.ContainsFunc(q.Entries, func(en wire.Entry) bool { return en.More > 0 }):
		n.w.violate("P7", "%s runs an older release, and cannot decode this %s request", n.name, q.Kind)
	}
	return q
}

func (n *node) downgradeReply(r *wire.Reply) {
	if n.lacksRanges() && r.Kind == wire.Seal {
		r.Flags &^= wire.FlagRanges | wire.FlagDurable
	}
}
