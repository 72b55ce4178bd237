// This file gives a machine another address. The metadata node moves first, while the host still
// serves, so that the host's restart finds a leader. Each step compares the files and the listeners
// with the goal, so a repeated command continues where the last one stopped.

package join

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/fence"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// leaderWait is how long a move looks for a leader before it proceeds without the cluster.
const leaderWait = 5 * time.Second

// move is one change of address.
type move struct {
	*Machine
	host               *config.Host     // as found; nil if the machine has none
	node               *config.MetaNode // likewise
	hostRuns, nodeRuns bool
	moves              config.Moves
	hints              []string        // where the user says that the metadata nodes are
	meta               *client.Client  // nil if no daemon runs
	members            []*pb.NodeReply // nil if the cluster does not respond
}

// SetAddress moves the machine's daemons to an address that it has. nodes are addresses of metadata
// nodes, for a machine that knows none of the current ones.
func (m *Machine) SetAddress(ctx context.Context, address string, nodes []string) (err error) {
	if address, err = config.MachineAddress(address); err != nil {
		return err
	}
	v := &move{Machine: m, hints: nodes}
	if err := v.plan(address); err != nil {
		return err
	}
	if v.hostRuns || v.nodeRuns {
		if err := v.connect(); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, v.meta.Close()) }()
		if err := v.checkCluster(ctx, address); err != nil {
			return err
		}
	}
	if err := v.writeFiles(); err != nil {
		return err
	}
	if m.Systemctl == nil {
		m.Say("the files in %s have the address %s: restart the metadata node, the host and the fencing agent, in this order", m.ConfigDir, address)
		return nil
	}
	for _, step := range []func(context.Context) error{v.restartNode, v.restartHost} {
		if err := step(ctx); err != nil {
			return fmt.Errorf("%w; the files have the new address, and running the command again continues", err)
		}
	}
	if v.members == nil {
		m.Say("the files in %s have the address %s, but the cluster has not confirmed it: start the daemons if they are stopped, and see `cairn status`", m.ConfigDir, address)
	}
	return nil
}

// plan reads the configuration, and checks that the machine can use the address.
func (v *move) plan(address string) (err error) {
	for _, a := range v.hints {
		if err := config.CheckAddr("--nodes", a); err != nil {
			return status.Errorf(status.Invalid, "%w", err)
		}
	}
	if v.host, err = config.LoadHost(v.configFile("host.toml")); err != nil && status.Of(err) != status.NotFound {
		return err
	}
	if v.node, err = config.LoadMetaNode(v.configFile("meta.toml")); err != nil && status.Of(err) != status.NotFound {
		return err
	}
	if v.host == nil && v.node == nil {
		return status.Errorf(status.NotFound, "%s has neither host.toml nor meta.toml: run the command on the machine whose address changes", v.ConfigDir)
	}
	v.moves = config.MovesTo(address, v.host, v.node)
	v.hostRuns, v.nodeRuns = v.host != nil && isLocked(v.host.Dir), v.node != nil && isLocked(v.node.Dir)
	if v.host != nil && v.host.Network.Topology != "" && v.moves.Apply(v.host.Data) != v.host.Data {
		return status.Errorf(status.Conflict, "this host's address belongs to the storage network in %s: change it there", v.host.Network.Topology)
	}
	// An earlier run may have written the address, so that nothing is left to move.
	targets := append([]string{net.JoinHostPort(address, "0")}, slices.Sorted(maps.Values(v.moves))...)
	return checkListen(targets, v.ownPorts())
}

// ownPorts returns the new listen addresses that this machine's daemons may hold already. A daemon
// that an interrupted run has not restarted holds them if the machine now moves back.
func (v *move) ownPorts() (addrs []string) {
	var unbound []string
	if v.nodeRuns {
		addrs, unbound = []string{v.node.Move().Former}, v.node.Listens()
	}
	if v.hostRuns {
		unbound = append(unbound, v.host.Listens()...)
	}
	return append(addrs, v.moved(slices.DeleteFunc(unbound, inUse))...)
}

// knownNodes returns every address of a metadata node that the machine knew before the move.
func (v *move) knownNodes() (addrs []string) {
	if v.node != nil {
		addrs = config.Union([]string{v.node.API}, memberAPIs(v.node))
		if former := v.node.Move().Former; former != "" { // an interrupted run has not restarted the node
			addrs = config.Union(addrs, []string{former})
		}
	}
	if v.host != nil {
		addrs = config.Union(addrs, v.host.MetaAddrs())
	}
	return config.Union(v.hints, addrs)
}

func (v *move) moved(addrs []string) (out []string) {
	for _, a := range addrs {
		out = append(out, v.moves.Apply(a))
	}
	return config.Union(out)
}

// connect opens a client with the credential of a running daemon.
func (v *move) connect() error {
	var keys *keyring.Ring
	var err error
	if v.nodeRuns {
		keys, err = keyring.OpenShared(v.node.KeysDir())
	} else if keys, err = v.host.Keys(); err == nil {
		keys, err = keyring.OpenShared(keys.Dir())
	}
	if err == nil {
		v.meta = client.New(client.Config{Addrs: config.Union(v.knownNodes(), v.moved(v.knownNodes())), Who: "set-address", Keys: keys, GiveUp: leaderWait})
	}
	return err
}

// checkCluster refuses an address that another machine has or cannot reach, and a restart that
// would cost the quorum.
func (v *move) checkCluster(ctx context.Context, address string) (err error) {
	asking, cancel := context.WithTimeout(ctx, askWait)
	defer cancel()
	if v.members, err = v.meta.Members(asking); errors.Is(err, status.Unavailable) {
		v.Say("cannot check the address and the quorum with the cluster, so the move continues without: %v", err)
		return ctx.Err() // the old address may be gone, which this move repairs
	} else if err != nil {
		return err
	}
	hosts, err := v.meta.Hosts(asking)
	if err != nil {
		return err
	}
	others := map[string]string{} // names by address
	for _, h := range hosts {
		if v.host == nil || h.Host.Name != v.host.Name {
			others[h.Host.ControlAddr] = h.Host.Name
		}
	}
	for _, n := range v.members {
		if v.node == nil || n.Name != v.node.ID {
			others[n.Addr] = n.Name
		}
	}
	for addr, name := range others {
		if slices.Contains(slices.Collect(maps.Values(v.moves)), addr) {
			return status.Errorf(status.Exists, "%s is the address of %s: choose another, or move or remove that machine first", addr, name)
		}
		if resolvesToLoopback(address) && !resolvesToLoopback(config.MachineOf(addr)) {
			return errLoopback(address, name)
		}
	}
	return v.checkQuorum()
}

// otherVoters returns the names of the other machines' voters.
func (v *move) otherVoters() (up, down []string) {
	for _, n := range v.members {
		switch {
		case n.Role != "voter" || n.Name == v.node.ID:
		case n.State == unreachable:
			down = append(down, n.Name)
		default:
			up = append(up, n.Name)
		}
	}
	return up, down
}

// checkQuorum lets a complete cluster of one or two nodes pass, because it cannot do better.
func (v *move) checkQuorum() error {
	if !v.nodeRuns || !v.needsRestart(v.node.Raft) {
		return nil
	}
	if up, down := v.otherVoters(); len(down) > 0 && len(up) <= len(down)+1 {
		return status.Errorf(status.Conflict, "restarting metadata node %s would leave no quorum, because %s cannot be reached: start or replace it first", v.node.ID, strings.Join(down, ", "))
	}
	return nil
}

// writeFiles changes host.toml first, because that needs the old addresses in meta.toml.
func (v *move) writeFiles() error {
	if v.host != nil {
		if err := v.writeHost(); err != nil {
			return err
		}
	}
	if v.node == nil {
		return nil
	}
	if hasMetadata(v.node.Dir) {
		record, api := v.node.Move(), v.moves.Apply(v.node.API)
		unused := v.nodeRuns && !inUse(v.node.Raft) // an interrupted run has written an address that no host knows
		if api != v.node.API && len(memberAPIs(v.node)) == 1 && !unused {
			record.Former = v.node.API
		} else if api == record.Former {
			record.Former = ""
		}
		if len(v.hints) > 0 {
			record.Nodes = v.hints
		}
		if err := v.node.SaveMove(record); err != nil {
			return err
		}
	}
	return editFile(v.configFile("meta.toml"), config.LoadMetaNode, v.moves.Apply)
}

func (v *move) writeHost() error {
	// A clone's host also holds its directory while it tries to start, but it lacks the address.
	from, to := v.host.Control, v.moves.Apply(v.host.Control)
	if !inUse(from) {
		from = v.host.MovingFrom()
	}
	if v.hostRuns && from != "" && inUse(from) && to != v.host.Control {
		if err := v.host.AnnounceMove(from, to); err != nil {
			return err
		}
	}
	nodes := v.host.MetaAddrs()
	if v.node != nil { // an interrupted run may have moved the node only in host.toml
		if i := slices.Index(nodes, config.MovesTo(config.MachineOf(v.host.Control), nil, v.node)[v.node.API]); i >= 0 {
			nodes[i] = v.node.API
		}
	}
	if len(v.hints)+len(v.members) > 0 {
		nodes = slices.Clone(v.hints)
	}
	for _, n := range v.members {
		if v.node != nil && n.Name == v.node.ID { // after an interruption, the file is ahead of the cluster
			nodes = append(nodes, v.node.API)
		} else {
			nodes = append(nodes, n.Addr)
		}
	}
	return editFile(v.configFile("host.toml"), config.LoadHost, func(text string) string { return config.WithMeta(v.moves.Apply(text), v.moved(nodes)) })
}

// needsRestart reports whether the daemon with a listen address still has its old configuration.
func (v *move) needsRestart(addr string) bool {
	return len(v.hints) > 0 || !accepts(v.moves.Apply(addr))
}

func (v *move) restartNode(ctx context.Context) error {
	if v.node == nil {
		return nil
	}
	if v.needsRestart(v.node.Raft) || v.needsRestart(v.node.API) {
		if len(v.members) > 1 { // a host may know only this node, if the others have just joined or moved
			if err := v.awaitHeartbeats(ctx); err != nil {
				return err
			}
		}
		v.passLeadership(ctx)
		if err := v.Systemctl(ctx, "try-restart", "cairn-meta"); err != nil {
			return err
		}
	}
	if !v.nodeRuns || !slices.ContainsFunc(v.members, func(n *pb.NodeReply) bool { return n.Name == v.node.ID }) {
		return nil
	}
	api := v.moves.Apply(v.node.API)
	if !await(ctx, func(ctx context.Context) bool {
		members, err := v.meta.Members(ctx)
		return err == nil && slices.ContainsFunc(members, func(n *pb.NodeReply) bool { return n.Addr == api && n.LeaderAddr != "" })
	}) {
		return status.Errorf(status.Timeout, "the cluster does not reach metadata node %s at %s: check the firewall and `journalctl -u cairn-meta`", v.node.ID, api)
	}
	v.Say("metadata node %s is at %s", v.node.ID, api)
	if len(v.members) == 1 { // the hosts can learn the new address only at the old one
		return v.awaitHeartbeats(ctx)
	}
	return nil
}

// awaitHeartbeats waits until every running host has sent another heartbeat, whose reply lists the
// current addresses of the metadata nodes.
func (v *move) awaitHeartbeats(ctx context.Context) error {
	began := time.Now()
	if !await(ctx, func(ctx context.Context) bool {
		waited := time.Since(began).Milliseconds()
		hosts, err := v.meta.Hosts(ctx)
		return err == nil && !slices.ContainsFunc(hosts, func(h *pb.HostState) bool { return h.Up && (h.LastSeenMs < 0 || h.LastSeenMs >= waited) })
	}) {
		return status.Errorf(status.Timeout, "not all hosts have learned where the metadata nodes are: keep the old address, and see `cairn host ls`")
	}
	return linux.Sleep(ctx, fence.Rest) // their fencing agents ask on their own
}

// passLeadership spares the cluster an election timeout if this machine's node leads.
func (v *move) passLeadership(ctx context.Context) {
	up, _ := v.otherVoters()
	self := slices.IndexFunc(v.members, func(n *pb.NodeReply) bool { return n.Leader && n.Name == v.node.ID })
	next := slices.IndexFunc(v.members, func(n *pb.NodeReply) bool { return slices.Contains(up, n.Name) && !n.Tiebreaker })
	if len(up) < 2 || self < 0 || next < 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, leaderWait)
	defer cancel()
	if err := v.meta.Elect(ctx, v.members[self].Addr, v.members[next].Name); err != nil {
		v.Say("cannot make %s the leader, so the other nodes will hold an election: %v", v.members[next].Name, err)
	}
}

func (v *move) restartHost(ctx context.Context) error {
	if v.host == nil {
		return nil
	}
	for _, d := range []struct{ unit, addr string }{{"cairn-host", v.host.Control}, {"cairn-guard", v.host.Guard}} {
		if d.addr != "" && v.needsRestart(d.addr) {
			if err := v.Systemctl(ctx, "try-restart", d.unit); err != nil {
				return err
			}
		}
	}
	if !v.hostRuns || v.members == nil {
		return nil
	}
	control := v.moves.Apply(v.host.Control)
	if !await(ctx, func(ctx context.Context) bool {
		h, err := v.meta.Host(ctx, v.host.Name)
		return err == nil && h.Up && h.Host.ControlAddr == control && accepts(control)
	}) {
		return status.Errorf(status.Timeout, "host %s has not registered at %s: `journalctl -u cairn-host` says why", v.host.Name, control)
	}
	v.Say("host %s is at %s", v.host.Name, control)
	return nil
}
