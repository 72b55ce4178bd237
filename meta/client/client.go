// Package client is the Go client of cairn's metadata service.
//
// A [Client] finds the leader, keeps connections to the nodes, and retries a request until its
// outcome is known. [Client.Do] commits a command exactly once, using a small pool of sessions with
// sequence numbers. [Client.Query] is a linearizable read, and [Client.Watch] streams changes.
// [OnHost] and [CallHost] call a host's control service.
//
// Errors carry a kind from package proto/status. The client caches no results and makes no
// decisions about volumes.
package client

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/internal/share"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Limits and timeouts.
const (
	maxSessions = 8                       // commands in flight per client
	maxConns    = 32                      // configured and hinted addresses together
	tryTimeout  = 1500 * time.Millisecond // for one request to an unresponsive node (retry_timeout.go), before another node is tried
	waitTimeout = 3 * time.Second         // the same for an attach or detach, which wait for leases
	roundPause  = 50 * time.Millisecond   // pause after all nodes have failed
	nodeTimeout = time.Second             // for Nodes
	maxReply    = 64 << 20
)

// Config configures a client.
type Config struct {
	Addrs []string // API addresses of the metadata nodes, in any order
	Who   string   // user or host name for the event log
	// Keys holds the credential of a machine or user. Without one, the client reaches this user's
	// nodes on this machine through their local sockets, and other nodes unencrypted.
	Keys *keyring.Ring
	// GiveUp is how long a request waits without any leader before it fails and names the missing
	// nodes. The error's kind is Timeout, and errors.Is also matches it with Unavailable. If it is 0,
	// the request is retried until its context ends.
	GiveUp time.Duration
	// Task makes the client act as an attempt of a task, which needs the key of the task's host. All
	// its requests, also those to hosts, have that task's rights, and fail with Fenced once the
	// attempt has ended.
	Task *pb.TaskAttempt
	// DialOptions are added to the connections to metadata nodes and hosts, for example to trace calls.
	DialOptions []grpc.DialOption
}

// Client is a client of the metadata service. It is safe for concurrent use and runs no goroutines
// of its own.
type Client struct {
	cfg   Config
	keys  *keyring.Ring // from cfg, or those of a daemon that this user runs
	slots chan struct{} // one per command in flight; capacity maxSessions

	supported atomic.Bool // the cluster has been seen at state.MinFormat or above

	mu       sync.Mutex // guards all below
	conns    map[string]*grpc.ClientConn
	order    []string  // order in which nodes are tried after the leader
	leader   string    // the address that replied last
	reported []string  // the nodes' addresses, as the cluster last reported them
	learned  time.Time // when they were last requested
	closed   bool
	free     []*session // reused last in, first out, so that few sessions are opened
}

// New returns a client. It connects on the first request.
func New(cfg Config) *Client {
	keys := cfg.Keys
	if keys == nil {
		keys = keyring.OfDaemon(cfg.Addrs)
	}
	return &Client{cfg: cfg, keys: keys, slots: make(chan struct{}, maxSessions), conns: map[string]*grpc.ClientConn{}, order: slices.Clone(cfg.Addrs), learned: time.Now()}
}

// Close closes all connections. Calls in flight fail.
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

// conn returns the connection to addr, and creates it on first use.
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
	conn, err := c.newConn(addr, grpc.WithTransportCredentials(creds), grpc.WithContextDialer(c.dial),
		grpc.WithConnectParams(grpc.ConnectParams{MinConnectTimeout: time.Second,
			Backoff: backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: time.Second}}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 3 * time.Second}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxReply)))
	if err != nil {
		return nil, status.Errorf(status.Invalid, "%q is not a valid metadata node address: %w", addr, err)
	}
	c.conns[addr] = conn
	return conn, nil
}

func (c *Client) newConn(addr string, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	options = append(options, c.cfg.DialOptions...)
	return grpc.NewClient("passthrough:///"+addr, append(options, grpc.WithNoProxy(), grpc.WithUserAgent(access.UserAgent))...)
}

// dial connects to a daemon of the cluster.
func (c *Client) dial(ctx context.Context, addr string) (net.Conn, error) {
	if c.cfg.Keys == nil {
		if conn, err := keyring.DialLocal(ctx, addr); err == nil {
			return conn, nil
		}
	}
	return link.DialControl(ctx, addr)
}

// walk is the order in which one call tries the nodes: the last known leader, then a hinted leader,
// then all nodes in turn.
type walk struct {
	c     *Client
	hint  string
	turn  int       // index into order
	inRow int       // nodes tried since the last pause
	last  error     // from the last node that replied
	busy  error     // a node has refused the request as beyond the caller's share
	slow  string    // a node that timed out
	led   time.Time // when a leader was last seen, or the walk began

	missed   bool           // a node could not be reached
	timeouts map[string]int // tries that have timed out, by address
}

func (c *Client) walk() *walk {
	c.mu.Lock()
	defer c.mu.Unlock()
	return &walk{c: c, hint: c.leader, led: time.Now()}
}

// next returns the address to try now. It pauses after all nodes have been tried.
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

// answered records a node's reply (its kind and leader hint) or the call's error. It reports
// whether the request is finished.
func (w *walk) answered(addr string, err error, kind status.Kind, detail, leader string) bool {
	if text := cmp.Or(gstatus.Convert(err).Message(), detail); share.IsRefusal(text) && (err != nil || kind == status.Unavailable) {
		w.busy, w.led = status.New(status.Unavailable, text), time.Now() // the node may well be the leader
		return false
	}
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

// errShutOut returns the error for a revoked credential, with instructions for getting a new one.
func errShutOut(listed string) error {
	kind, name, _ := strings.Cut(listed, "/")
	if kind == "host" || kind == "meta" {
		return status.Errorf(status.Permission, "the key of %s was revoked, or replaced by a key that is lost: to rejoin, set join_token in its "+
			"configuration to the output of `cairn %s token --for %s`", listed, kind, name)
	}
	return status.Errorf(status.Permission, "your credential was revoked or has expired: get a new token from an administrator (`cairn user add`) and run `cairn login`")
}

// gaveUp returns the error for a request that no node completed in time.
func (w *walk) gaveUp(cause error) error {
	if errors.Is(cause, context.Canceled) {
		text := "the command was interrupted"
		if w.last != nil {
			text += " while the metadata service was unavailable: " + w.last.Error()
		}
		return &status.Error{Kind: status.Unavailable, Text: text, Err: cause}
	}
	if w.busy != nil {
		return &status.Error{Kind: status.Unavailable, Text: w.busy.Error(), Err: cause}
	}
	if w.last != nil {
		return &status.Error{Kind: status.Unavailable, Text: "the metadata service is unavailable: " + w.last.Error(), Err: cause}
	}
	for _, addr := range w.c.addrs() {
		if why := w.c.keys.Mismatch(addr); why != nil {
			return &status.Error{Kind: status.Unavailable, Text: "metadata node " + addr + " cannot be used: " + why.Error() + "; it may belong to another cluster", Err: cause}
		}
	}
	if w.slow != "" {
		return &status.Error{Kind: status.Unavailable, Text: "metadata node " + w.slow + " did not respond in time: it may be hung or unreachable", Err: cause}
	}
	nodes := strings.Join(w.c.addrs(), ", ")
	if w.c.keys == nil && keyring.Asked(w.c.addrs()) {
		return status.Errorf(status.Permission, "the cluster at %s requires authentication: get a token from an administrator (`cairn user add`) and run `cairn login`", nodes)
	}
	return &status.Error{Kind: status.Unavailable, Text: "no metadata node responds at " + nodes + ": is the cluster up?", Err: cause}
}

// ask retries one request until a node completes it.
func (c *Client) ask(ctx context.Context, timeout time.Duration, try call) error {
	if c.nodes() == 0 {
		return status.Errorf(status.Invalid, "no metadata node address is configured: specify a local cluster's directory or its metadata nodes")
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
		if gstatus.Code(err) == codes.ResourceExhausted { // the node is reachable, and a retry would fail the same way
			return status.Errorf(status.TooBig, "a request to metadata node %s, or its reply, exceeds the message size limit: upgrade that node and this client (%w)", addr, err)
		}
		if gstatus.Code(err) == codes.PermissionDenied { // the other nodes would refuse too
			return status.New(status.Permission, gstatus.Convert(err).Message())
		}
		if w.answered(addr, err, kind, detail, leader) {
			c.relearn(ctx, m, w.missed)
			return status.New(kind, detail)
		}
		c.learnLeaderKey(ctx, m, leader)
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

// learn adopts the addresses of all metadata nodes. It keeps the configured ones, because a node
// that is down may be listed nowhere else, but tries them last.
func (c *Client) learn(addrs []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	order := slices.DeleteFunc(slices.Clone(c.cfg.Addrs), func(a string) bool { return !slices.Contains(addrs, a) })
	for _, a := range slices.Concat(addrs, c.cfg.Addrs) {
		if !slices.Contains(order, a) && len(order) < maxConns {
			order = append(order, a)
		}
	}
	if len(addrs) > 0 {
		c.order, c.reported, c.learned = order, addrs, time.Now()
	}
}

// Renew sends a host's heartbeat. The caller must count a granted lease from before this call.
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
	c.keys.Learn(rep.Trust)
	return rep, nil
}

// unreachable is the state of a node that does not respond.
const unreachable = "unreachable"

// Nodes returns the status of every node. It queries the configured nodes concurrently, and then
// any other members of their cluster. A node that does not respond within a second has the state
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
