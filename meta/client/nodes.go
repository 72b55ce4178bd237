// This file lists, adds, replaces and removes metadata nodes, and downloads backups.

package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	changeWait = 30 * time.Second // for one attempt at a membership change; a new node must catch up first
	backupWait = 10 * time.Minute // for one attempt to read a backup
)

// AddNode makes the node that is waiting at an API address a voter, and returns all nodes. It is
// idempotent.
func (c *Client) AddNode(ctx context.Context, addr string) ([]*pb.NodeReply, error) {
	return c.add(ctx, addr, "", fmt.Sprintf("metadata node at %s added", addr))
}

// ReplaceNode makes the node that is waiting at an API address a voter in place of a dead one, and
// returns all nodes. A retry resumes where the last attempt stopped.
func (c *Client) ReplaceNode(ctx context.Context, addr, name string) ([]*pb.NodeReply, error) {
	return c.add(ctx, addr, name, fmt.Sprintf("metadata node %s replaced by the one at %s", name, addr))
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
	return rep.Nodes, c.note(ctx, rep.Nodes, done)
}

// RemoveNode removes a node from the cluster and returns the remaining nodes. A leader that removes
// itself may stop before it replies, so a node that is missing after an attempt with an unknown
// outcome counts as removed.
func (c *Client) RemoveNode(ctx context.Context, name string) ([]*pb.NodeReply, error) {
	if c.keys != nil && c.keys.Name() == keyring.AnyMeta+name {
		return c.removeOwn(ctx, name)
	}
	return c.remove(ctx, name, false)
}

// removeOwn removes the node whose key this client uses. The removal ends by revoking that key, so
// its rejection may take the place of the reply.
func (c *Client) removeOwn(ctx context.Context, name string) ([]*pb.NodeReply, error) {
	before, err := c.Members(ctx)
	if err != nil {
		return nil, err
	}
	c.learnMembers(before) // it may know only the node that goes
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		for linux.Sleep(ctx, roundPause) == nil {
			if c.keys.ShutOut() {
				cancel()
			}
		}
	}()
	nodes, err := c.remove(ctx, name, false)
	if err != nil && c.keys.ShutOut() {
		return slices.DeleteFunc(before, func(n *pb.NodeReply) bool { return n.Name == name }), nil
	}
	return nodes, err
}

// RemovePredecessor is RemoveNode for a node whose name has been given to a new one, whose key stays valid.
func (c *Client) RemovePredecessor(ctx context.Context, name string) ([]*pb.NodeReply, error) {
	return c.remove(ctx, name, true)
}

func (c *Client) remove(ctx context.Context, name string, keepKey bool) ([]*pb.NodeReply, error) {
	rep, err := c.askRemoval(ctx, name, keepKey)
	if err != nil {
		return nil, err
	}
	err = c.note(ctx, rep.Nodes, fmt.Sprintf("metadata node %s removed", name))
	if err == nil && !keepKey && !slices.ContainsFunc(rep.Nodes, func(n *pb.NodeReply) bool { return n.Name == name }) {
		_, err = c.askRemoval(ctx, name, false) // if the node led, only its successor can revoke its key
	}
	if k := status.Of(err); k == status.NotFound || k == status.Permission { // the key is revoked, and may have been this client's
		err = nil
	}
	return rep.Nodes, err
}

func (c *Client) askRemoval(ctx context.Context, name string, keepKey bool) (*pb.NodesReply, error) {
	var rep *pb.NodesReply
	tried := false
	err := c.ask(ctx, changeWait, func(ctx context.Context, m pb.MetaClient) (_ status.Kind, _, _ string, err error) {
		rep, err = m.RemoveNode(ctx, &pb.RemoveNodeRequest{Name: name, Who: c.cfg.Who, KeepKey: keepKey})
		kind := status.Kind(rep.GetStatus())
		if kind == status.NotFound && tried {
			kind = status.OK
		}
		tried = tried || err != nil || kind == status.Unknown
		return kind, rep.GetDetail(), rep.GetLeader(), err
	})
	return rep, err
}

// note adds an event to the log. The texts about membership changes must not change:
// state.MemberTraces recognizes them in old backups.
func (c *Client) note(ctx context.Context, nodes []*pb.NodeReply, what string) error {
	early := slices.ContainsFunc(nodes, func(n *pb.NodeReply) bool { return n.Leader && n.FormatInUse < state.MinFormat })
	if early && slices.ContainsFunc(nodes, func(n *pb.NodeReply) bool { return n.Format == 0 }) {
		return nil // the leader takes no command until that node has started or is removed too
	}
	_, err := c.Do(ctx, &pb.Command{Op: &pb.Command_Note{Note: &pb.Note{What: what}}})
	return err
}

// Members returns the status of every node as the leader sees it. Nodes that do not respond to the
// leader have the state "unreachable".
func (c *Client) Members(ctx context.Context) ([]*pb.NodeReply, error) {
	rep, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Cluster{Cluster: true}})
	if err != nil {
		return nil, err
	}
	return rep.Nodes, nil
}

// members reconciles the replies of the queried nodes with the membership known to the node with
// the longest log. This client's list may include a removed node or lack a new one. Roles are also
// taken from that node, because the others' may be older.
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
	missing, seen := slices.Clone(best.Members), map[string]string{} // addresses by id
	nodes = slices.DeleteFunc(nodes, func(n *pb.NodeReply) bool {
		i := slices.IndexFunc(missing, func(m *pb.NodeReply) bool { return m.Id == n.Id || n.State == unreachable && m.Addr == n.Addr })
		if i < 0 {
			return n.State == unreachable || seen[n.Id] == n.Addr // a node may answer at its former address too
		}
		seen[n.Id] = n.Addr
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

// Backup writes a backup of the leader's state to w, as a single file.
func (c *Client) Backup(ctx context.Context, w io.Writer) error {
	return c.ask(ctx, backupWait, download(&pb.BackupRequest{Task: c.cfg.Task}, w))
}

// BackupSurvivor writes a backup of all that one node has logged, while it has no leader. That may be
// outdated, and may end with commands that were never committed.
func (c *Client) BackupSurvivor(ctx context.Context, addr string, w io.Writer) error {
	conn, err := c.conn(addr)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, backupWait)
	defer cancel()
	kind, detail, _, err := download(&pb.BackupRequest{WithoutQuorum: true}, w)(ctx, pb.NewMetaClient(conn))
	if err != nil {
		return err
	}
	return status.New(kind, detail)
}

func download(req *pb.BackupRequest, w io.Writer) call {
	begun := false
	return func(ctx context.Context, m pb.MetaClient) (status.Kind, string, string, error) {
		st, err := m.Backup(ctx, req)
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
				return status.IO, fmt.Sprintf("the backup was interrupted (%v%s): start it again", errText(err), p.GetDetail()), "", nil
			case err != nil || kind != status.OK:
				return kind, p.GetDetail(), p.GetLeader(), err
			}
			begun = true
			if _, err := w.Write(p.Data); err != nil {
				return status.IO, fmt.Sprintf("cannot write the backup: %v", err), "", nil
			}
		}
	}
}

func errText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}
