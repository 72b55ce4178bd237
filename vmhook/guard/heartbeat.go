// This file sends the heartbeats by which a guard requests its lease from the grantors.

package guard

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/fence"
	"github.com/cairnstore/cairn/meta/grantor"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/pb"
)

// peers holds the grantors and a connection to each.
type peers struct {
	g    *Guard
	kick chan struct{}

	mu     sync.Mutex // guards the fields below
	groups [2]*pb.GrantorGroup
	conns  map[string]*peer // by address; ≤ the members of both groups plus the initial addresses
}

// peer is a connection to a grantor. It is replaced when replies stop, because after a network
// outage a new connection is up sooner than TCP would retransmit.
type peer struct {
	conn *grpc.ClientConn
	late int // consecutive unanswered heartbeats
}

const (
	beatWait = 2 * time.Second // timeout of each heartbeat; heartbeats may overlap
	lateMax  = 2               // unanswered heartbeats after which the connection is replaced
)

func newPeers(g *Guard) *peers {
	return &peers{g: g, kick: make(chan struct{}, 1), conns: map[string]*peer{}}
}

// beatNow triggers a heartbeat to all grantors at once.
func (p *peers) beatNow() {
	select {
	case p.kick <- struct{}{}:
	default:
	}
}

// run sends heartbeats until ctx ends.
func (p *peers) run(ctx context.Context) {
	var out sync.WaitGroup
	for ctx.Err() == nil {
		for _, m := range p.members() {
			out.Go(func() { p.beat(ctx, m) })
		}
		select {
		case <-ctx.Done():
		case <-time.After(p.pause()):
		case <-p.kick:
		}
	}
	out.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		_ = c.conn.Close() // no call is in flight
	}
}

// firstEvery is the heartbeat interval until an epoch has its first lease. Grantors learn of a new
// epoch from the metadata leader shortly after it begins.
const firstEvery = 100 * time.Millisecond

func (p *peers) pause() time.Duration {
	until, over, any := p.g.lease()
	switch {
	case any && !over && until == 0:
		return firstEvery
	case p.g.guarding.Load():
		return fence.Every
	}
	return fence.Rest
}

// members returns the grantors to ask. Until the voters are known, that includes the initial
// metadata addresses: with witnesses alone, guests could keep running while the metadata considers
// their host lost.
func (p *peers) members() (out []*pb.GrantorRef) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, g := range p.groups {
		out = append(out, g.GetMembers()...)
	}
	if len(p.groups[0].GetMembers()) == 0 {
		for _, addr := range p.g.cfg.Meta {
			out = append(out, &pb.GrantorRef{Name: keyring.AnyMeta, Addr: addr})
		}
	}
	return out
}

// beat sends one heartbeat to one grantor.
func (p *peers) beat(ctx context.Context, m *pb.GrantorRef) {
	conn, err := p.conn(m)
	if err != nil {
		p.g.cfg.Log.Warn("cannot connect to a grantor's address", "grantor", m.Name, "err", err)
		return
	}
	p.g.mu.Lock()
	core := p.g.core
	if core == nil {
		p.g.mu.Unlock()
		return
	}
	sent := linux.SinceBoot()
	b := core.Beat(sent)
	p.g.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, beatWait)
	defer cancel()
	rep, err := pb.NewGrantorClient(conn).Beat(ctx, &pb.GuardBeat{Host: b.Host, Epoch: b.Epoch, ClockNs: int64(b.Clock), Frozen: b.Frozen})
	p.answered(m, conn, err == nil)
	if err != nil {
		return
	}
	p.learn(rep)
	p.g.mu.Lock()
	if p.g.core == core {
		core.Know(0, groupOf(rep.Voters))
		core.Know(1, groupOf(rep.Witnesses))
		core.Hear(m.Name, sent, fence.Grant{Granted: rep.Granted, Over: rep.Over, Clock: time.Duration(rep.ClockNs)})
	}
	p.g.mu.Unlock()
	select {
	case p.g.wake <- struct{}{}:
	default:
	}
}

func groupOf(g *pb.GrantorGroup) (out fence.Group) {
	out.Number = g.GetNumber()
	for _, m := range g.GetMembers() {
		out.Members = append(out.Members, m.Name)
	}
	return out
}

// learn adopts newer grantor groups and closes the connections to former members.
func (p *peers) learn(rep *pb.GuardGrant) {
	p.mu.Lock()
	defer p.mu.Unlock()
	changed := false
	for i, g := range []*pb.GrantorGroup{rep.Voters, rep.Witnesses} {
		if grantor.Supersedes(g, p.groups[i]) {
			p.groups[i], changed = g, true
		}
	}
	if !changed {
		return
	}
	there := map[string]bool{}
	for _, g := range p.groups {
		for _, m := range g.GetMembers() {
			there[m.Addr] = true
		}
	}
	for _, addr := range slices.Collect(maps.Keys(p.conns)) {
		if !there[addr] {
			go p.conns[addr].conn.Close() // pending heartbeats fail
			delete(p.conns, addr)
		}
	}
	p.beatNow()
}

// conn returns the connection to a grantor.
func (p *peers) conn(m *pb.GrantorRef) (*grpc.ClientConn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c := p.conns[m.Addr]; c != nil {
		return c.conn, nil
	}
	var options []grpc.DialOption
	if strings.HasPrefix(m.Name, keyring.AnyMeta) {
		options = p.g.filter.DialOptions()
	}
	conn, err := grpc.NewClient("passthrough:///"+m.Addr, append(options, grpc.WithNoProxy(), grpc.WithTransportCredentials(p.g.cfg.Keys.Credentials(m.Name)), grpc.WithContextDialer(link.DialControl),
		grpc.WithConnectParams(grpc.ConnectParams{MinConnectTimeout: time.Second, Backoff: backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: fence.Every}}))...)
	if err != nil {
		return nil, err
	}
	p.conns[m.Addr] = &peer{conn: conn}
	return conn, nil
}

// answered records whether a heartbeat on a connection was answered.
func (p *peers) answered(m *pb.GrantorRef, conn *grpc.ClientConn, did bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.conns[m.Addr]
	switch {
	case c == nil || c.conn != conn:
	case did:
		c.late = 0
	default:
		if c.late++; c.late >= lateMax {
			go conn.Close()
			delete(p.conns, m.Addr)
		}
	}
}
