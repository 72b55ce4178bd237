package notify

import (
	"cmp"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// senderTurn is how long a node tries to deliver before the next one does.
const senderTurn = 3 * time.Minute

// SenderWithoutLeader returns the id of the node that reports a lost quorum: of the voters that respond,
// the first one that can use the most targets. While a delivery fails, they take turns.
// It returns "" if any node knows a leader.
func SenderWithoutLeader(nodes []*pb.NodeReply) (id string) {
	if slices.ContainsFunc(nodes, func(n *pb.NodeReply) bool { return n.Leader || n.LeaderAddr != "" }) {
		return ""
	}
	usable := func(n *pb.NodeReply) int {
		return len(slices.DeleteFunc(slices.Clone(n.Deliveries), (*pb.Delivery).GetUndecryptable))
	}
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n *pb.NodeReply) bool { return n.Role != "voter" || usable(n) == 0 })
	if len(nodes) == 0 {
		return ""
	}
	slices.SortFunc(nodes, func(a, b *pb.NodeReply) int { return cmp.Or(usable(b)-usable(a), cmp.Compare(a.Id, b.Id)) })
	var failing time.Duration // by one node's record and clock, so that all agree
	for _, d := range nodes[0].Deliveries {
		if d.FailingUnixNs != 0 {
			failing = max(failing, time.Duration(nodes[0].UnixNs-d.FailingUnixNs))
		}
	}
	return nodes[int(failing/senderTurn)%len(nodes)].Id
}
