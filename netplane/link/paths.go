// This file probes the paths to each peer and ranks them for dialling.

package link

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// Probing parameters. The load is small: a probe is 64 bytes, sent ten times per second on each
// path of a peer with connections and twice per second on other paths, or less often if the total
// would exceed maxRate. A peer's only path offers no choice, so only its MTU matters: it gets a small
// and a large probe every 5 seconds, and more only while large ones are lost.
const (
	defaultEvery = 100 * time.Millisecond
	maxRate      = 1000 // probes per second
	idleEvery    = 5    // rounds between probes to a peer without connections
	onlyEvery    = 50   // rounds between probes of a peer's only path
	silentAfter  = 3    // unanswered probes after which a path is dead
	doubtAfter   = 2    // unanswered probes after which a path is suspect
	sizeEvery    = 10   // rounds between MTU probes
	smallRounds  = 25   // rounds without a reply at the assumed MTU after which it is lowered
	forgetAfter  = 10 * time.Minute
	maxPeers     = 1024
	// hurtFor is how long a path ranks lower after a connection stalled on it.
	hurtFor = 3 * time.Second
	// hurtRounds replaces smallRounds for a path on which a connection has just stalled.
	hurtRounds = 2
)

const (
	probeBytes = 64
	maxProbe   = 9216
)

// probeMagic starts a probe. The fields are big endian, and the reply repeats the same bytes:
//
//	magic 8 | path 8 | sequence 8 | padding …
var probeMagic = [8]byte{'c', 'a', 'i', 'r', 'n', 'p', 'r', '1'}

func isProbe(b []byte) bool {
	return len(b) >= probeBytes && len(b) <= maxProbe && [8]byte(b) == probeMagic
}

// PathsConfig configures Paths.
type PathsConfig struct {
	// Locals lists this host's data addresses, in the order that all hosts use. A connection over a
	// plane uses the plane's source address, so that replies return over the same plane. If Locals
	// is empty, the kernel chooses.
	Locals []netip.Addr
	Names  []string      // display names of the paths, in the same order; may have fewer entries
	Every  time.Duration // between probes of one path; 0: 100 ms
	Log    *slog.Logger  // nil: no log
	Single bool          // also probe peers with a single address, for the MTU
	// Observe, if not nil, is called whenever a path of a peer with several paths fails or recovers.
	Observe func(PathState)
}

// Paths tracks the state of the paths to dialled peers by probing each end to end. Its methods may
// be called concurrently.
type Paths struct {
	cfg  PathsConfig
	quit chan struct{}
	wg   sync.WaitGroup

	mu    sync.Mutex // guards the fields below
	peers map[string]*peer
	byID  map[uint64]*path
	last  uint64 // last assigned path ID
	socks map[netip.Addr]*net.UDPConn
	round uint64
}

type peer struct {
	paths []*path
	used  time.Time // last dialed
}

// path is one network path to one peer.
type path struct {
	id     uint64
	name   string
	remote netip.AddrPort
	local  netip.Addr // zero: the kernel's choice
	only   bool       // the peer has no other path
	conns  atomic.Int64
	loss   lossMeter

	dead  atomic.Bool // recent probes went unanswered
	doubt atomic.Bool // the last few probes went unanswered while another path to the peer works
	hurt  atomic.Bool // a connection stalled: check whether large packets pass

	// guarded by Paths.mu
	sent     uint64        // sequence of the last small probe
	sentAt   [8]time.Time  // by sequence modulo 8
	missed   int           // small probes since the last reply, including the one in flight
	known    bool          // the path has answered at least once
	rtt      time.Duration // smoothed
	size     int           // path MTU; 0: unknown
	sendable int           // largest packet that this host can send
	sizeMiss int           // rounds since the last reply to a probe of that size
	hurtAt   time.Time     // when a connection last stalled
	changed  time.Time     // when the path last failed or recovered

	// for a peer's only path, and guarded likewise
	measuring      chan struct{} // closed by the first reply to a new measurement; nil afterwards
	measuringSince time.Time
	repeat         int // measurements that are still to follow that one
}

// PathState is the reported state of a path.
type PathState struct {
	_ struct{} `doc:"one of a host's paths to another host"`

	Peer   string        `json:"peer" doc:"all addresses of the other host"`
	Name   string        `json:"name" doc:"stable, or the name of a spine"`
	Local  string        `json:"local" doc:"local address; empty for the kernel's choice"`
	Remote string        `json:"remote" doc:"remote address and port"`
	Alive  bool          `json:"alive" doc:"whether it carries traffic"`
	RTT    time.Duration `json:"rttNs" doc:"round-trip time"`
	Packet int           `json:"packetBytes" doc:"size of the largest packet that passes; 0 if it is unknown"`
	MTU    int           `json:"mtu,omitempty" doc:"size of the largest probe that the host can send; more than packetBytes if the path loses it"`
	Conns  int           `json:"connections" doc:"number of open connections"`
	Since  time.Time     `json:"since" doc:"when it began"`

	LossPercent int `json:"lossPercent,omitempty" doc:"share of the recently sent packets that were retransmitted, in percent; absent unless the loss persists"`
}

// NewPaths returns a prober that has no peers yet.
func NewPaths(cfg PathsConfig) *Paths {
	if cfg.Every <= 0 {
		cfg.Every = defaultEvery
	}
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	p := &Paths{cfg: cfg, quit: make(chan struct{}), peers: map[string]*peer{}, byID: map[uint64]*path{}, socks: map[netip.Addr]*net.UDPConn{}}
	p.wg.Go(p.run)
	return p
}

// Close stops probing.
func (p *Paths) Close() error {
	close(p.quit)
	p.mu.Lock()
	var errs []error
	for _, s := range p.socks {
		errs = append(errs, s.Close())
	}
	p.mu.Unlock()
	p.wg.Wait()
	return errors.Join(errs...)
}

// Watch starts probing a peer that may be dialled later.
func (p *Paths) Watch(addrs string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.peer(addrs)
}

// peer returns the state of a peer, creating it if needed. It returns nil for a peer that is not
// probed: one with several addresses of which some are host names, or one whose name is not resolved yet.
func (p *Paths) peer(addrs string) *peer {
	pr := p.peers[addrs]
	if pr != nil && pr.paths[0].only && knownAddr(addrs) != pr.paths[0].remote { // its name has a new address
		p.forget(addrs)
		pr = nil
	}
	if pr == nil {
		if pr = p.newPeer(SplitAddrs(addrs)); pr == nil {
			return nil
		}
		for _, w := range pr.paths {
			p.byID[w.id] = w
		}
		p.peers[addrs] = pr
	}
	pr.used = time.Now()
	return pr
}

func (p *Paths) newPeer(list []string) *peer {
	if len(p.peers) >= maxPeers || len(list) > maxAddrs || len(list) == 1 && !p.cfg.Single || len(list) > 1 && slices.ContainsFunc(list, hasName) {
		return nil
	}
	pr := &peer{}
	for i, a := range list {
		ap := knownAddr(a)
		if !ap.IsValid() {
			return nil
		}
		p.last++
		w := &path{id: p.last, name: "stable", remote: ap, only: len(list) == 1, changed: time.Now()}
		if !w.only {
			w.name = fmt.Sprintf("path-%d", i)
			if i < len(p.cfg.Names) {
				w.name = p.cfg.Names[i]
			}
			if i < len(p.cfg.Locals) && p.cfg.Locals[i].Is4() == ap.Addr().Is4() {
				w.local = p.cfg.Locals[i]
			}
		}
		pr.paths = append(pr.paths, w)
	}
	return pr
}

func (p *Paths) forget(addrs string) {
	for _, w := range p.peers[addrs].paths {
		delete(p.byID, w.id)
	}
	delete(p.peers, addrs)
}

// order returns the probed paths of a peer, best first. Responsive paths come before silent ones.
// Planes come before the stable address, because each plane is one known path whose failure the
// probes detect. Faster paths come next, and equally fast ones are rotated by prefer, so that a
// volume's replicas use different paths.
func (p *Paths) order(addrs string, prefer uint64) []candidate {
	p.mu.Lock()
	defer p.mu.Unlock()
	var out []candidate
	pr := p.peer(addrs)
	if pr == nil {
		return nil
	}
	best := time.Duration(0)
	for _, w := range pr.paths {
		if w.alive() && (best == 0 || w.rtt < best) {
			best = w.rtt
		}
	}
	class := func(i int) int {
		w := pr.paths[i]
		switch {
		case w.dead.Load() || w.doubt.Load():
			return 3
		case i == 0 && len(pr.paths) > 1, w.recentlyStalled():
			return 2
		case w.rtt > 2*best+time.Millisecond:
			return 1
		}
		return 0
	}
	var idx []int
	for i := range pr.paths {
		idx = append(idx, i)
	}
	n := uint64(max(1, len(idx)-1))
	turn := func(i int) uint64 { return (uint64(i) + n - prefer%n) % n }
	slices.SortStableFunc(idx, func(a, b int) int {
		return cmp.Or(cmp.Compare(class(a), class(b)), cmp.Compare(turn(a), turn(b)))
	})
	for _, i := range idx {
		w := pr.paths[i]
		out = append(out, candidate{addr: w.remote.String(), local: w.local, mss: w.mss(), path: w, measured: w.alive()})
	}
	return out
}

func (w *path) alive() bool { return w.known && !w.dead.Load() }

func (w *path) doubtful() bool { return w != nil && w.doubt.Load() }

func (w *path) failed() {
	if w != nil {
		w.hurt.Store(true)
	}
}

// recentlyStalled reports whether a connection stalled on the path recently.
func (w *path) recentlyStalled() bool { return w.hurt.Load() || time.Since(w.hurtAt) < hurtFor }

// States returns the state of the paths, sorted by peer. It omits a peer's only path while that is silent,
// which proves nothing: older versions answer no probes there, and a firewall may admit only TCP.
func (p *Paths) States() []PathState {
	p.mu.Lock()
	defer p.mu.Unlock()
	var out []PathState
	for addrs, pr := range p.peers {
		for _, w := range pr.paths {
			if !w.only || w.alive() {
				out = append(out, w.state(addrs))
			}
		}
	}
	slices.SortStableFunc(out, func(a, b PathState) int { return cmp.Compare(a.Peer, b.Peer) })
	return out
}

func (w *path) state(addrs string) PathState {
	s := PathState{Peer: addrs, Name: w.name, Remote: w.remote.String(), Alive: w.alive(), RTT: w.rtt, Packet: w.size,
		MTU: w.sendable, Conns: int(w.conns.Load()), Since: w.changed, LossPercent: w.loss.percent(linux.SinceBoot())}
	if w.local.IsValid() {
		s.Local = w.local.String()
	}
	return s
}

func (p *Paths) run() {
	t := time.NewTicker(p.cfg.Every)
	defer t.Stop()
	for {
		select {
		case <-p.quit:
			return
		case <-t.C:
		}
		for _, s := range p.tick() {
			p.cfg.Log.Info("path", "peer", s.Peer, "path", s.Name, "remote", s.Remote, "alive", s.Alive)
			if p.cfg.Observe != nil {
				p.cfg.Observe(s)
			}
		}
	}
}

// tick runs one round of probes and returns the paths whose state has changed since the last round.
func (p *Paths) tick() (news []PathState) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.round++
	every := uint64(1 + len(p.byID)*int(time.Second/p.cfg.Every)/maxRate)
	for addrs, pr := range p.peers {
		busy := false
		for _, w := range pr.paths {
			busy = busy || w.conns.Load() > 0
		}
		if !busy && time.Since(pr.used) > forgetAfter {
			p.forget(addrs)
			continue
		}
		lively := false
		for _, w := range pr.paths {
			lively = lively || w.missed < doubtAfter
		}
		for _, w := range pr.paths {
			w.doubt.Store(lively && w.missed >= doubtAfter)
			if dead := w.missed >= silentAfter; dead != w.dead.Load() {
				w.dead.Store(dead)
				w.changed = time.Now()
				if !w.only { // see States
					news = append(news, w.state(addrs))
				}
			}
			due := every
			switch {
			case w.only && (w.sent == 0 || w.unsettled()):
			case w.only:
				due = max(due, onlyEvery)
			case !busy:
				due *= idleEvery
			}
			if (p.round+w.id)%due == 0 {
				p.probe(w)
			}
		}
	}
	return news
}

// probe sends the probes that are due on one path. A probe that cannot be sent counts as
// unanswered.
func (p *Paths) probe(w *path) {
	sock, err := p.socket(w)
	w.missed++
	w.sent++
	w.sentAt[w.sent%8] = time.Now()
	if err != nil {
		return
	}
	b := make([]byte, probeBytes, maxProbe)
	copy(b, probeMagic[:])
	binary.BigEndian.PutUint64(b[8:], w.id)
	binary.BigEndian.PutUint64(b[16:], w.sent)
	_, _ = sock.WriteToUDPAddrPort(b, w.remote)
	w.probeMTU(sock, b)
}

// answered processes a probe reply.
func (p *Paths) answered(b []byte) {
	if !isProbe(b) {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.byID[binary.BigEndian.Uint64(b[8:])]
	seq := binary.BigEndian.Uint64(b[16:])
	if w == nil || seq > w.sent || seq+8 <= w.sent {
		return
	}
	w.missed, w.known = 0, true
	if len(b) > probeBytes {
		if w.passed(len(b) + w.headers()); w.narrow() {
			suspects.add(w.remote.Addr())
		} else {
			suspects.remove(w.remote.Addr())
		}
		return
	}
	rtt := time.Since(w.sentAt[seq%8])
	w.rtt = cmp.Or(w.rtt, rtt)
	w.rtt += (rtt - w.rtt) / 8
}

// socket returns the socket from which a path's probes are sent.
func (p *Paths) socket(w *path) (*net.UDPConn, error) {
	from := w.local
	if !from.IsValid() {
		from = netip.IPv4Unspecified()
		if !w.remote.Addr().Is4() {
			from = netip.IPv6Unspecified()
		}
	}
	if s := p.socks[from]; s != nil {
		return s, nil
	}
	select {
	case <-p.quit:
		return nil, status.Errorf(status.Shutdown, "probing has ended")
	default:
	}
	s, err := probeSocket(netip.AddrPortFrom(from, 0))
	if err != nil {
		return nil, err
	}
	p.socks[from] = s
	p.wg.Go(func() {
		b := make([]byte, maxProbe+1)
		for {
			n, _, err := s.ReadFromUDPAddrPort(b)
			if errors.Is(err, net.ErrClosed) {
				return
			}
			if err == nil {
				p.answered(b[:n])
			}
		}
	})
	return s, nil
}

// probeSocket opens a UDP socket whose packets are never fragmented and ignore the kernel's cached
// path MTU.
func probeSocket(at netip.AddrPort) (*net.UDPConn, error) {
	network := "udp6"
	if at.Addr().Is4() {
		network = "udp4"
	}
	s, err := net.ListenUDP(network, net.UDPAddrFromAddrPort(at))
	if err != nil {
		return nil, err
	}
	raw, err := s.SyscallConn()
	if err == nil {
		err = control(raw, func(fd int) error {
			if network == "udp4" {
				return unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_PROBE)
			}
			return unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_PROBE)
		})
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("set up a probe socket: %w", err), s.Close())
	}
	return s, nil
}
