// This file keeps the client's list of metadata nodes up to date.

package client

import (
	"context"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// relearnEvery is the maximum age of a client's node list while the client makes calls.
const relearnEvery = 10 * time.Second

// Addresses returns the API addresses of the metadata nodes as the cluster last reported them, or
// nil if it has not.
func (c *Client) Addresses() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.reported)
}

// relearn asks a node that has just replied for the members' addresses. It does so periodically,
// and the first time that another node is unreachable. Hosts learn the addresses from heartbeats.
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
	if rep, err := m.Node(ctx, &pb.NodeRequest{}); err == nil && rep.Leader { // otherwise keep the old list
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
