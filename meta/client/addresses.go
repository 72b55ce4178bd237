package client

import (
	"context"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// relearnEvery is how old a client's list of metadata nodes may get while it makes calls.
const relearnEvery = 10 * time.Second

// Addresses returns the API addresses of the metadata nodes as the cluster last reported
// them; nil if it has not.
func (c *Client) Addresses() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.reported)
}

// relearn asks a node that has just answered for the members' addresses: regularly, and the
// first time that another node could not be reached. Hosts learn them from heartbeats.
func (c *Client) relearn(ctx context.Context, m pb.MetaClient, missed bool) {
	c.mu.Lock()
	due := missed && c.reported == nil || time.Since(c.learned) > relearnEvery
	if due {
		c.learned = time.Now()
	}
	c.mu.Unlock()
	if !due {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, probeWait)
	defer cancel()
	if rep, err := m.Node(ctx, &pb.NodeRequest{}); err == nil && rep.Leader { // otherwise the old list stays
		c.learnMembers(rep.Members)
	}
}

func (c *Client) learnMembers(members []*pb.NodeReply) {
	var addrs []string
	for _, m := range members {
		addrs = append(addrs, m.Addr)
	}
	c.learn(addrs)
}

// checkReached fails if the leader, having accepted the node at addr, cannot reach it: a
// leader of an older version does not change a member's address.
func (c *Client) checkReached(ctx context.Context, addr string, nodes []*pb.NodeReply) error {
	id := c.each(ctx, []string{addr})[0].Id
	for _, n := range nodes {
		if n.Id == id && n.State == unreachable && n.Addr != addr {
			return status.Errorf(status.Unsupported, "metadata node %s answers at %s, but its address was not changed and the leader looks for it at %s: correct its [[peer]] on the other nodes and restart them, or upgrade them", n.Name, addr, n.Addr)
		}
	}
	return nil
}
