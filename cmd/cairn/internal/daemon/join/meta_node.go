// This file makes the machine a metadata node. The steps are those of a host, and a last one in
// which the node, with its own credential, has itself made a voter.

package join

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/server"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// voterWait is the timeout for a new node to catch up.
const voterWait = 10 * time.Minute

func (m *Machine) nodeDir() string        { return filepath.Join(m.DataDir, "meta") }
func (m *Machine) nodeStagingDir() string { return config.IdentityDir(m.nodeDir(), ".joining-meta") }

// JoinMeta makes the machine a voting metadata node of the cluster that issued n.Token. Name and
// Address are optional. The node replaces the dead node named by replace, or else by the token.
func (m *Machine) JoinMeta(ctx context.Context, n config.NewNode, replace string) error {
	t, err := readToken(n.Token, "meta")
	if err != nil {
		return err
	}
	returning := strings.TrimPrefix(t.Name, keyring.AnyMeta)
	if replace = cmp.Or(replace, returning); returning != "" && replace != returning {
		return status.Errorf(status.Invalid, "this token replaces %s, not %s: leave out --replace", returning, replace)
	}
	cfg, err := config.LoadMetaNode(m.configFile("meta.toml"))
	if err != nil || !cfg.Join || cfg.JoinToken != n.Token {
		if cfg, err = m.configureNode(ctx, n, t, replace); err != nil {
			return err
		}
	}
	if err := checkRepeated(n.Name, cfg.ID, n.Address, cfg.API); err != nil {
		return err
	}
	if n.Tiebreaker && !cfg.Tiebreaker {
		return status.Errorf(status.Conflict, "this machine has already used the token without --tiebreaker: set `tiebreaker = true` in %s, and restart the node", m.configFile("meta.toml"))
	}
	if err := m.placeIdentity(m.nodeStagingDir(), cfg.IdentityDir()); err != nil {
		return err
	}
	if m.NoStart || m.Systemctl == nil && !accepts(cfg.API) {
		m.Say("the node is not a member yet: start `cairn meta run --config %s` or its unit, and run this command again", ids.ShellWord(m.configFile("meta.toml")))
		return nil
	}
	if m.Systemctl != nil {
		if err := m.Systemctl(ctx, "enable", "--now", "cairn-meta"); err != nil {
			return err
		}
	}
	if !await(ctx, func(context.Context) bool { return accepts(cfg.API) }) {
		return status.Errorf(status.Timeout, "metadata node %s is configured, but has not started: see `journalctl -u cairn-meta`, then run this command again", cfg.ID)
	}
	return m.becomeVoter(ctx, cfg, t, replace)
}

func (m *Machine) configureNode(ctx context.Context, n config.NewNode, t *pb.Ticket, replace string) (_ *config.MetaNode, err error) {
	if n.Name, err = chooseName(n.Name, t, "meta-"); err != nil {
		return nil, err
	}
	if n.Address, err = chooseAddress(n.Address, t); err != nil {
		return nil, err
	}
	n.Dir, n.Cluster = m.nodeDir(), "the cluster to join"
	cfg, _, err := n.Render()
	if err != nil {
		return nil, status.Errorf(status.Invalid, "cannot configure the metadata node: %w", err)
	}
	old, err := m.inspectForNode(ctx, n.Name, t, replace)
	if err != nil {
		return nil, err
	}
	if err := checkListen(cfg.Listens(), old.listens); err != nil {
		return nil, err
	}
	c, rep, err := enroll(ctx, m.nodeStagingDir(), t, keyring.AnyMeta+n.Name)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(m.makeRoom(ctx, c, cfg, replace), c.Close()); err != nil {
		return nil, err
	}
	if n.Cluster = rep.ClusterId; n.Cluster == "" {
		return nil, status.Errorf(status.Unavailable, "the cluster has no name yet: start its first host, and run this command again")
	}
	cfg, text, err := n.Render()
	if err != nil {
		return nil, err
	}
	if err := m.setAside(ctx, old); err != nil {
		return nil, err
	}
	if err := m.writeFile(m.configFile("meta.toml"), []byte(text)); err != nil {
		return nil, err
	}
	m.Say("wrote %s: metadata node %s at %s", m.configFile("meta.toml"), n.Name, n.Address)
	return cfg, nil
}

// inspectForNode refuses a machine of another cluster, and one with a metadata node other than the
// package's or the one to replace.
func (m *Machine) inspectForNode(ctx context.Context, name string, t *pb.Ticket, replace string) (*existing, error) {
	host, node, err := m.loadExisting()
	if err != nil {
		return nil, err
	}
	ownHost := host.Name != "" && m.enrolled(host, t)
	list := keyring.ListIn(node.IdentityDir())
	switch {
	case ownHost && host.Name == name:
		return nil, errSameName(name)
	case isAlone(node) && !ownHost:
		old, err := m.inspect(ctx, &config.NewHost{}, t)
		if err == nil { // meta.toml stays last: it shows a repeated command what the rest is
			old.paths = slices.Insert(old.paths, len(old.paths)-1, m.configFile("host.toml"))
		}
		return old, err
	case host.Name != "" && host.Known() && !ownHost, node.ID != "" && list != nil && !keyring.Issued(list, t):
		return nil, status.Errorf(status.Conflict, "this machine belongs to another cluster than the token: stop its daemons, and move %s and %s away first", m.ConfigDir, m.DataDir)
	case node.ID != "" && node.ID != replace && hasMetadata(node.Dir):
		return nil, status.Errorf(status.Conflict, "this machine already has the metadata node %s: to start that node afresh, stop it and use a token of `cairn meta token --for %[1]s`", node.ID)
	case filepath.Clean(node.Dir) != m.nodeDir() && hasMetadata(m.nodeDir()):
		return nil, status.Errorf(status.Conflict, "%s holds the metadata of a node that is not configured: restore its meta.toml, or move the directory away", m.nodeDir())
	case node.ID == "":
		return &existing{}, nil
	case isLocked(node.Dir):
		return nil, status.Errorf(status.Held, "metadata node %s runs on this machine, and only a dead node can be replaced: stop it first with `systemctl disable --now cairn-meta`", node.ID)
	}
	return &existing{units: []string{"cairn-meta.service"}, paths: []string{node.Dir, node.IdentityDir(), m.configFile("meta.toml")}}, nil
}

func hasMetadata(dir string) bool { return exists(filepath.Join(dir, "node.json")) }

// makeRoom checks the node to replace, and removes it now if it has the new node's address. The
// leader would otherwise take the new node's answers for that node's.
func (m *Machine) makeRoom(ctx context.Context, c *client.Client, cfg *config.MetaNode, replace string) error {
	rep, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Cluster{Cluster: true}})
	if err != nil {
		return err
	}
	var inTheWay *pb.NodeReply
	for _, n := range rep.Nodes {
		switch same := n.Addr == cfg.API || n.RaftAddr == cfg.Raft; {
		case n.Name == replace && n.State != unreachable:
			return status.Errorf(status.Conflict, "metadata node %s at %s is alive, and only a dead node can be replaced: stop it first, or leave out --replace", n.Name, n.Addr)
		case same && n.Name != replace:
			return status.Errorf(status.Exists, "%s is the address of metadata node %s: add `--replace %[2]s`, or choose another --address", cfg.API, n.Name)
		case same:
			inTheWay = n
		}
	}
	// The trust list keeps the names of removed nodes, so a repeated command passes.
	if replace != "" && !slices.ContainsFunc(keyring.ListIn(m.nodeStagingDir()).GetKeys(), func(id *pb.Identity) bool { return id.Name == keyring.AnyMeta+replace }) {
		return status.Errorf(status.NotFound, "there is no metadata node %q to replace: `cairn meta ls` lists them", replace)
	}
	switch {
	case inTheWay == nil:
		return nil
	case replace != cfg.ID:
		_, err = c.RemoveNode(ctx, inTheWay.Id)
	default:
		_, err = c.RemovePredecessor(ctx, inTheWay.Id)
	}
	if err == nil {
		m.Say("metadata node %s has been removed", replace)
	}
	return err
}

const unreachable = "unreachable" // the state of a node that does not respond to the leader

func (m *Machine) becomeVoter(ctx context.Context, cfg *config.MetaNode, t *pb.Ticket, replace string) (err error) {
	ctx, cancel := context.WithTimeout(ctx, voterWait)
	defer cancel()
	keys, err := keyring.OpenShared(cfg.IdentityDir())
	if err != nil {
		return err
	}
	var doors []string
	for _, d := range t.Doors {
		doors = append(doors, d.Addr)
	}
	c := client.New(client.Config{Addrs: config.Union(doors, memberAPIs(cfg)), Who: cfg.ID, Keys: keys, GiveUp: 2 * askWait})
	defer func() { err = errors.Join(err, c.Close()) }()
	members, err := c.Members(ctx)
	if err != nil {
		return err
	}
	m.Say("waiting until %s has caught up and votes", cfg.ID)
	nodes := clusterops.MetaNodes((&admin.Session{Meta: c, Who: cfg.ID, Say: m.Say}))
	replaces := slices.ContainsFunc(members, func(n *pb.NodeReply) bool { return n.Name == replace && n.Addr != cfg.API })
	await(ctx, func(context.Context) bool { // the node may still be starting, or the leader waiting to reconnect
		if replaces {
			err = nodes.Replace(ctx, cfg.API, replace)
		} else {
			err = nodes.Add(ctx, clusterops.AddNode{API: cfg.API})
		}
		return status.Of(err) != status.NotFound && status.Of(err) != status.Permission
	})
	if status.Of(err) == status.NotFound {
		return status.Errorf(status.Unavailable, "metadata node %s runs, but the leader cannot reach it: allow %s and %s in the firewall, and run this command again", cfg.ID, cfg.API, cfg.Raft)
	}
	if err != nil {
		return fmt.Errorf("metadata node %s runs, but does not vote yet, so run this command again: %w", cfg.ID, err)
	}
	m.Say("metadata node %s has joined cluster %s", cfg.ID, cfg.Cluster)
	return m.listNodesForHost(ctx, c, t)
}

// listNodesForHost names all nodes in this machine's host.toml, if it has one. After a downgrade,
// root's commands find the local node and its credential only through that list.
func (m *Machine) listNodesForHost(ctx context.Context, c *client.Client, t *pb.Ticket) error {
	host, _, err := m.loadExisting()
	if err != nil || host.Name == "" || !m.enrolled(host, t) {
		return err
	}
	members, err := c.Members(ctx)
	if err != nil {
		return err
	}
	return editFile(m.configFile("host.toml"), config.LoadHost, func(text string) string { return config.WithMeta(text, apisOf(members)) })
}

// memberAPIs returns the API addresses of the cluster's nodes, as a node has last recorded them.
func memberAPIs(c *config.MetaNode) []string {
	if addrs := server.RecordedAPIs(c.Dir); len(addrs) > 0 {
		return addrs
	}
	return c.APIs()
}

func apisOf(nodes []*pb.NodeReply) (addrs []string) {
	for _, n := range nodes {
		addrs = append(addrs, n.Addr)
	}
	return addrs
}
