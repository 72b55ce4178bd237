package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	changeWait = 30 * time.Second // of one try to change the cluster: a new node first catches up
	backupWait = 10 * time.Minute // of one try to read a backup
)

// AddNode makes the node that waits at an API address a voter and returns all
// nodes. Asking again is fine.
func (c *Client) AddNode(ctx context.Context, addr string) ([]*pb.NodeReply, error) {
	return c.add(ctx, addr, "", fmt.Sprintf("metadata node at %s added", addr))
}

// knowsReplace is the newest state version of the first program whose leader
// replaces a node itself.
const knowsReplace = 6

// ReplaceNode makes the node that waits at an API address a voter in place of a dead
// one, and returns all nodes. Asking again goes on where it stopped. A leader of an
// older program is asked for the steps, once it is sure here that the new node waits
// and the old one is dead.
func (c *Client) ReplaceNode(ctx context.Context, addr, name string) ([]*pb.NodeReply, error) {
	nodes, err := c.Members(ctx)
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(nodes, func(n *pb.NodeReply) bool { return n.Leader && n.Format >= knowsReplace }) {
		return c.add(ctx, addr, name, fmt.Sprintf("metadata node %s replaced by the one at %s", name, addr))
	}
	if c.node(ctx, addr).State == unreachable {
		return nil, status.Errorf(status.NotFound, "no metadata node answers at %s: start it there with `join = true` in its configuration first; nothing was changed", addr)
	}
	for _, n := range nodes {
		if n.Addr == addr || n.Id != name && n.Name != name {
			continue
		}
		if n.State != unreachable {
			return nil, status.Errorf(status.Conflict, "metadata node %s at %s is alive, and only a dead one is replaced: nothing was changed", n.Name, n.Addr)
		}
		if _, err := c.RemoveNode(ctx, n.Id); err != nil {
			return nil, err
		}
	}
	return c.AddNode(ctx, addr)
}

func (c *Client) add(ctx context.Context, addr, replace, done string) ([]*pb.NodeReply, error) {
	var rep *pb.NodesReply
	err := c.ask(ctx, changeWait, func(ctx context.Context, m pb.MetaClient) (_ status.Kind, _, _ string, err error) {
		rep, err = m.AddNode(ctx, &pb.AddNodeRequest{ApiAddr: addr, Who: c.cfg.Who, Replace: replace})
		return status.Kind(rep.GetStatus()), rep.GetDetail(), rep.GetLeader(), err
	})
	if err != nil {
		return nil, err
	}
	if err := c.checkReached(ctx, addr, rep.Nodes); err != nil {
		return nil, err
	}
	return rep.Nodes, c.note(ctx, done)
}

// RemoveNode takes a node out of the cluster and returns those left. A leader
// that removes itself may not live to say so: a node that is not there any more
// after such a try has been removed.
func (c *Client) RemoveNode(ctx context.Context, name string) ([]*pb.NodeReply, error) {
	var rep *pb.NodesReply
	tried := false
	err := c.ask(ctx, changeWait, func(ctx context.Context, m pb.MetaClient) (_ status.Kind, _, _ string, err error) {
		rep, err = m.RemoveNode(ctx, &pb.RemoveNodeRequest{Name: name, Who: c.cfg.Who})
		kind := status.Kind(rep.GetStatus())
		if kind == status.NotFound && tried {
			kind = status.OK
		}
		tried = tried || err != nil || kind == status.Unknown
		return kind, rep.GetDetail(), rep.GetLeader(), err
	})
	if err != nil {
		return nil, err
	}
	return rep.Nodes, c.note(ctx, fmt.Sprintf("metadata node %s removed", name))
}

func (c *Client) note(ctx context.Context, what string) error {
	_, err := c.Do(ctx, &pb.Command{Op: &pb.Command_Note{Note: &pb.Note{What: what}}})
	return err
}

// Members asks the leader about every node; those that do not answer it have
// the state "unreachable".
func (c *Client) Members(ctx context.Context) ([]*pb.NodeReply, error) {
	rep, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Cluster{Cluster: true}})
	if err != nil {
		return nil, err
	}
	return rep.Nodes, nil
}

// members makes the answers of those that were asked into those of the cluster's
// members, as the node knows them that has come furthest: an address in this client's
// list may be that of a node that was removed, and one may have come that is not in it.
// Who votes is that node's word too: the others' may be older.
func (c *Client) members(ctx context.Context, nodes []*pb.NodeReply) []*pb.NodeReply {
	var best *pb.NodeReply
	for _, n := range nodes {
		if len(n.Members) > 0 && (best == nil || n.LastIndex > best.LastIndex) {
			best = n
		}
	}
	if best == nil {
		return nodes
	}
	if best.LeaderAddr != "" {
		c.learnMembers(best.Members)
	}
	missing := slices.Clone(best.Members)
	nodes = slices.DeleteFunc(nodes, func(n *pb.NodeReply) bool {
		i := slices.IndexFunc(missing, func(m *pb.NodeReply) bool { return m.Id == n.Id || n.State == unreachable && m.Addr == n.Addr })
		if i < 0 {
			return n.State == unreachable
		}
		if n.State == unreachable {
			n.Id, n.Name, n.RaftAddr = missing[i].Id, missing[i].Name, missing[i].RaftAddr
		}
		n.Role = missing[i].Role
		missing = slices.Delete(missing, i, i+1)
		return false
	})
	addrs := make([]string, len(missing))
	for i, m := range missing {
		addrs[i] = m.Addr
	}
	for i, n := range c.each(ctx, addrs) {
		if n.State == unreachable || n.Id != missing[i].Id {
			n = missing[i]
			n.State, n.Detail = unreachable, errText(c.keys.Mismatch(n.Addr))
		}
		n.Role = missing[i].Role
		nodes = append(nodes, n)
	}
	return nodes
}

// Backup writes the leader's state to w, as one file.
func (c *Client) Backup(ctx context.Context, w io.Writer) error {
	begun := false
	return c.ask(ctx, backupWait, func(ctx context.Context, m pb.MetaClient) (status.Kind, string, string, error) {
		st, err := m.Backup(ctx, &pb.BackupRequest{})
		if err != nil {
			return 0, "", "", err
		}
		for {
			p, err := st.Recv()
			if errors.Is(err, io.EOF) {
				return status.OK, "", "", nil
			}
			kind := status.Kind(p.GetStatus())
			switch {
			case err != nil && begun, err == nil && kind != status.OK && begun:
				return status.IO, fmt.Sprintf("the backup broke off half way (%v%s): begin again", errText(err), p.GetDetail()), "", nil
			case err != nil || kind != status.OK:
				return kind, p.GetDetail(), p.GetLeader(), err
			}
			begun = true
			if _, err := w.Write(p.Data); err != nil {
				return status.IO, fmt.Sprintf("the backup cannot be written: %v", err), "", nil
			}
		}
	})
}

func errText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}
