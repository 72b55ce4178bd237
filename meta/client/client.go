// Package client asks the metadata service: it finds the leader, keeps the
// connections, and asks again until a command's outcome is known.
//
// Duty: commands with idempotency keys over a small pool of sessions, reads,
// lease renewals, and what each node says of itself. Layer: F3. It caches no
// answers and decides nothing about volumes.
package client

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Bounds and times.
const (
	maxSessions = 8                       // commands in flight per client
	maxConns    = 32                      // configured addresses and hinted ones
	tryTimeout  = 1500 * time.Millisecond // of one question to a node that is silent (try.go); then another is asked
	waitTimeout = 3 * time.Second         // the same, of an attach or detach: these wait for leases
	roundPause  = 50 * time.Millisecond   // after every node was asked in vain
	nodeTimeout = time.Second             // of Nodes
	maxReply    = 64 << 20
)

// Config configures a client.
type Config struct {
	Addrs []string    // API addresses of the metadata nodes, in any order
	TLS   *tls.Config // of a proxy before the nodes; nil: Keys says how they are spoken to
	Who   string      // for the event log: user or host
	// Keys are a machine's or a person's. Without any, nodes of this user on this machine
	// are reached through their local sockets, and others in clear.
	Keys *keyring.Ring
	// GiveUp is after how long without any leader a question fails with
	// Unavailable, naming who is missing; 0: it is asked until its context ends.
	GiveUp time.Duration
}

// Client is safe for concurrent use. It holds no goroutine of its own.
type Client struct {
	cfg   Config
	keys  *keyring.Ring // cfg's, or a daemon's of this user
	slots chan struct{} // one per command in flight; cap maxSessions

	mu       sync.Mutex // guards all below
	conns    map[string]*grpc.ClientConn
	order    []string  // asked in this order, after the leader; the configured ones first
	leader   string    // the address that answered last
	reported []string  // the nodes' addresses, as the cluster last reported them
	learned  time.Time // when it was last asked for them
	closed   bool
	free     []*session // the last used comes first, so that few are ever opened
}

// New returns a client. It connects when it is first asked something.
func New(cfg Config) *Client {
	keys := cfg.Keys
	if keys == nil && cfg.TLS == nil {
		keys = keyring.OfDaemon(cfg.Addrs)
	}
	return &Client{cfg: cfg, keys: keys, slots: make(chan struct{}, maxSessions), conns: map[string]*grpc.ClientConn{}, order: slices.Clone(cfg.Addrs), learned: time.Now()}
}

// Close ends all connections. Calls in flight fail.
func (c *Client) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	var err error
	for _, conn := range c.conns {
		err = errors.Join(err, conn.Close())
	}
	c.conns = map[string]*grpc.ClientConn{}
	return err
}

// conn returns the connection to addr; it is made at the first use.
func (c *Client) conn(addr string) (*grpc.ClientConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, status.Errorf(status.Shutdown, "the metadata client is closed")
	}
	if conn := c.conns[addr]; conn != nil {
		return conn, nil
	}
	creds := c.keys.Credentials(keyring.AnyMeta)
	if c.cfg.TLS != nil {
		creds = credentials.NewTLS(c.cfg.TLS)
	}
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(creds), grpc.WithContextDialer(c.dial),
		grpc.WithConnectParams(grpc.ConnectParams{MinConnectTimeout: time.Second,
			Backoff: backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second}}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 3 * time.Second}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxReply)))
	if err != nil {
		return nil, status.Errorf(status.Invalid, "%q is not an address of a metadata node: %w", addr, err)
	}
	c.conns[addr] = conn
	return conn, nil
}

// dial reaches a daemon of the cluster.
func (c *Client) dial(ctx context.Context, addr string) (net.Conn, error) {
	if c.cfg.Keys == nil && c.cfg.TLS == nil {
		if conn, err := keyring.DialLocal(ctx, addr); err == nil {
			return conn, nil
		}
	}
	return link.Dialer{}.Dial(ctx, addr)
}

// walk is the order in which one call asks the nodes: the last known leader
// first, a hinted one next, then all in turn.
type walk struct {
	c     *Client
	hint  string
	turn  int       // into order
	inRow int       // nodes asked since the last pause
	last  error     // of the last node that answered
	slow  string    // a node that did not answer in time
	led   time.Time // when a leader was last heard of, or the walk begun

	missed   bool           // a node could not be reached
	timeouts map[string]int // tries that have timed out, by address
}

func (c *Client) walk() *walk {
	c.mu.Lock()
	defer c.mu.Unlock()
	return &walk{c: c, hint: c.leader, led: time.Now()}
}

// next returns the address to ask now, after a pause when all were asked.
func (w *walk) next(ctx context.Context) (string, error) {
	if w.inRow > w.c.nodes() {
		w.inRow = 0
		t := time.NewTimer(roundPause)
		defer t.Stop()
		select {
		case <-t.C:
		case <-ctx.Done():
		}
		if w.c.keys.ShutOut() && w.last == nil {
			return "", errShutOut(w.c.keys.Name())
		}
	}
	if err := ctx.Err(); err != nil {
		return "", w.gaveUp(err)
	}
	if g := w.c.cfg.GiveUp; g > 0 && time.Since(w.led) >= g {
		return "", w.gaveUp(status.Timeout)
	}
	w.inRow++
	if addr := w.hint; addr != "" {
		w.hint = ""
		return addr, nil
	}
	w.c.mu.Lock()
	defer w.c.mu.Unlock()
	addr := w.c.order[w.turn%len(w.c.order)]
	w.turn++
	return addr, nil
}

// answered notes what a node said: kind and hint of its reply, or the error of
// the call. It reports whether that answers the question.
func (w *walk) answered(addr string, err error, kind status.Kind, detail, leader string) bool {
	if err != nil {
		kind, w.missed = status.Unavailable, true
		if status.Of(err) == status.Timeout {
			w.slow = addr
		}
	} else if kind != status.OK {
		w.last = status.New(kind, detail)
	}
	w.c.mu.Lock()
	defer w.c.mu.Unlock()
	if leader != "" {
		w.led = time.Now()
	}
	switch kind {
	case status.Unavailable, status.Unknown, status.Shutdown:
		if w.c.leader == addr {
			w.c.leader = ""
		}
		if _, known := w.c.conns[leader]; leader != addr && (known || len(w.c.conns) < maxConns) {
			w.hint = leader
		}
		return false
	}
	w.c.leader = addr
	return true
}

// errShutOut tells somebody that his key counts no more, and how he gets another.
func errShutOut(listed string) error {
	kind, name, _ := strings.Cut(listed, "/")
	if kind == "host" || kind == "meta" {
		return status.Errorf(status.Permission, "the key of %s was removed from this cluster, or replaced by one that is lost: what `cairn %s token --for %s` prints lets it come back, as join_token of its configuration", listed, kind, name)
	}
	return status.Errorf(status.Permission, "your key was removed from this cluster, or its time is over: `cairn login` with a new token of an admin (`cairn user add`) makes you another")
}

// gaveUp is the error of a question nobody answered before ctx ended.
func (w *walk) gaveUp(cause error) error {
	if errors.Is(cause, context.Canceled) {
		text := "the command was interrupted"
		if w.last != nil {
			text += " while the metadata service gave no answer: " + w.last.Error()
		}
		return &status.Error{Kind: status.Unavailable, Text: text, Err: cause}
	}
	if w.last != nil {
		return &status.Error{Kind: status.Unavailable, Text: "the metadata service gives no answer: " + w.last.Error(), Err: cause}
	}
	for _, addr := range w.c.addrs() {
		if why := w.c.keys.Mismatch(addr); why != nil {
			return &status.Error{Kind: status.Unavailable, Text: "metadata node " + addr + " cannot be used: " + why.Error() + "; it may belong to another cluster", Err: cause}
		}
	}
	if w.slow != "" {
		return &status.Error{Kind: status.Unavailable, Text: "metadata node " + w.slow + " did not answer in time: it may hang, or be unreachable", Err: cause}
	}
	nodes := strings.Join(w.c.addrs(), ", ")
	if w.c.keys == nil && keyring.Asked(w.c.addrs()) {
		return status.Errorf(status.Permission, "the cluster of %s asks everybody for a key: `cairn login` with a token of its admin (`cairn user add`) makes you one", nodes)
	}
	return &status.Error{Kind: status.Unavailable, Text: "no metadata node of " + nodes + " answers: is the cluster up?", Err: cause}
}

// ask puts one question until a node answers it.
func (c *Client) ask(ctx context.Context, timeout time.Duration, try call) error {
	if c.nodes() == 0 {
		return status.Errorf(status.Invalid, "no address of a metadata node is given: name a local cluster's directory or its metadata nodes")
	}
	w := c.walk()
	for {
		addr, err := w.next(ctx)
		if err != nil {
			return err
		}
		conn, err := c.conn(addr)
		if err != nil {
			return err
		}
		m := pb.NewMetaClient(conn)
		kind, detail, leader, err := w.try(ctx, addr, m, timeout, try)
		if gstatus.Code(err) == codes.ResourceExhausted { // it is there, and would say so again
			return status.Errorf(status.TooBig, "a question to metadata node %s, or its answer, is longer than a message can be: upgrade that node and this program (%w)", addr, err)
		}
		if gstatus.Code(err) == codes.PermissionDenied { // so would the others
			return status.New(status.Permission, gstatus.Convert(err).Message())
		}
		if w.answered(addr, err, kind, detail, leader) {
			c.relearn(ctx, m, w.missed)
			return status.New(kind, detail)
		}
	}
}

func (c *Client) nodes() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.order)
}

func (c *Client) addrs() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.order)
}

// learn takes over the addresses of all metadata nodes. Configured ones stay:
// a node that is away may be named nowhere else.
func (c *Client) learn(addrs []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	order := slices.Clone(c.cfg.Addrs)
	for _, a := range addrs {
		if !slices.Contains(order, a) && len(order) < maxConns {
			order = append(order, a)
		}
	}
	if len(addrs) > 0 {
		c.order, c.reported, c.learned = order, addrs, time.Now()
	}
}

// Renew is a host's heartbeat. A granted lease counts from before this call.
func (c *Client) Renew(ctx context.Context, req *pb.RenewRequest) (*pb.RenewReply, error) {
	var rep *pb.RenewReply
	req.Trust = c.keys.Asks()
	err := c.ask(ctx, tryTimeout, func(ctx context.Context, m pb.MetaClient) (_ status.Kind, _, _ string, err error) {
		rep, err = m.Renew(ctx, req)
		return status.Kind(rep.GetStatus()), rep.GetDetail(), rep.GetLeader(), err
	})
	if err != nil {
		return nil, err
	}
	c.learn(rep.Meta)
	return rep, c.keys.Update(rep.Trust)
}

// unreachable is the state of a node that does not answer.
const unreachable = "unreachable"

// Nodes asks every node about itself, at once: those configured, and then members of
// their cluster that are not. One that does not answer within a second has the state
// "unreachable".
func (c *Client) Nodes(ctx context.Context) []*pb.NodeReply {
	return c.members(ctx, c.each(ctx, c.addrs()))
}

func (c *Client) each(ctx context.Context, addrs []string) []*pb.NodeReply {
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	out := make([]*pb.NodeReply, len(addrs))
	var wg sync.WaitGroup
	for i, addr := range addrs {
		wg.Go(func() { out[i] = c.node(ctx, addr) })
	}
	wg.Wait()
	return out
}

func (c *Client) node(ctx context.Context, addr string) *pb.NodeReply {
	if conn, err := c.conn(addr); err == nil {
		if rep, err := pb.NewMetaClient(conn).Node(ctx, &pb.NodeRequest{}); err == nil {
			return rep
		}
	}
	return &pb.NodeReply{Addr: addr, State: unreachable, Detail: errText(c.keys.Mismatch(addr))}
}
