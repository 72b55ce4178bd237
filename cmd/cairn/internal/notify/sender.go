package notify

import (
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
)

// SenderWithoutLeader returns the id of the node that reports a lost quorum: of the voters that respond,
// the first one that can use the most targets. It returns "" if any node knows a leader.
func SenderWithoutLeader(nodes []*pb.NodeReply) (id string) {
	if slices.ContainsFunc(nodes, func(n *pb.NodeReply) bool { return n.Leader || n.LeaderAddr != "" }) {
		return ""
	}
	most := 0
	for _, n := range nodes {
		usable := len(slices.DeleteFunc(slices.Clone(n.Deliveries), (*pb.Delivery).GetUndecryptable))
		if n.Role == "voter" && (usable > most || usable == most && n.Id < id) {
			id, most = n.Id, usable
		}
	}
	return id
}
