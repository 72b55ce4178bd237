// This file opens and closes a volume's links to its replicas and forwards their events to the
// engine.

package gateway

import (
	"sync"

	"github.com/cairnstore/cairn/chunk/client"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/wire"
)

// peer is the link to one replica. It maps between two ways of numbering connections: each new link
// counts from 1, while the engine's generations only rise.
//
//	engine generation = base + link generation
type peer struct {
	v       *Volume
	replica int
	awaited bool // its store may still be opened in this process; owned by the link worker

	// guarded by v.mu
	local client.Submitter // the store, if it is in this process
	link  client.Link      // nil while closed
	addr  string           // the address that the link dials
	host  string           // the host that it expects there
	base  uint64
	live  bool   // the link has a connection
	last  uint64 // highest engine generation used
}

// handler forwards the events of one link; a peer has a new handler for every link. Events that
// arrive before the peer has stored the link are queued, so that the requests they cause are not
// dropped.
type handler struct {
	p    *peer
	base uint64

	mu    sync.Mutex // guards the fields below
	open  bool
	early []func()
}

var _ client.Handler = (*handler)(nil)

// event runs f after all earlier events.
func (h *handler) event(f func()) {
	h.mu.Lock()
	if !h.open {
		h.early = append(h.early, f)
		h.mu.Unlock()
		return
	}
	h.mu.Unlock()
	f()
}

// ready runs the queued events. Later events run immediately.
func (h *handler) ready() {
	for {
		h.mu.Lock()
		early := h.early
		h.early = nil
		h.open = len(early) == 0
		h.mu.Unlock()
		if len(early) == 0 {
			return
		}
		for _, f := range early {
			f()
		}
	}
}

// Up implements client.Handler.
func (h *handler) Up(gen uint64) { h.event(func() { h.up(gen) }) }

func (h *handler) up(gen uint64) {
	v, p := h.p.v, h.p
	a := newActions()
	v.mu.Lock()
	p.live, p.last = true, h.base+gen
	v.engine.Step(linux.SinceBoot(), &volume.Up{Replica: p.replica, Gen: h.base + gen}, &a.out)
	v.after(a)
	v.mu.Unlock()
	v.perform(a)
}

// Down implements client.Handler.
func (h *handler) Down(gen uint64, why string) { h.event(func() { h.down(gen, why) }) }

func (h *handler) down(gen uint64, why string) {
	v, p := h.p.v, h.p
	v.mu.Lock()
	p.live = p.live && p.last != h.base+gen
	v.mu.Unlock()
	v.step(&volume.Down{Replica: p.replica, Gen: h.base + gen, Why: why})
}

// Lost implements client.Handler.
func (h *handler) Lost(why string) {
	h.event(func() { h.p.v.step(&volume.Lost{Replica: h.p.replica, Why: why}) })
}

// Replies implements client.Handler.
func (h *handler) Replies(gen uint64, rs []*wire.Reply) {
	a := newActions()
	a.replies = volume.Replies{Replica: h.p.replica, Gen: h.base + gen, Replies: rs}
	h.p.v.engine.Verify(&a.replies)
	h.p.v.dispatch(h.p.v.decide(a, &a.replies))
}

// linkWorker opens and closes a volume's links in the order that the engine requested. It has its
// own goroutine because closing a link waits for the link's goroutine, which may be the one
// performing the step. The queue is bounded: it holds at most two actions per change of a member's
// state, and those changes require commits.
type linkWorker struct {
	v    *Volume
	done chan struct{}

	mu      sync.Mutex // guards the fields below; taken after Volume.mu
	cond    *sync.Cond
	queue   []linkJob
	stopped bool
}

// linkJob is an action of the engine, or a further attempt to open an awaited link.
type linkJob struct {
	volume.LinkAction
	ifAwaited bool
}

func newLinkWorker(v *Volume) *linkWorker {
	w := &linkWorker{v: v, done: make(chan struct{})}
	w.cond = sync.NewCond(&w.mu)
	go w.run()
	return w
}

func (w *linkWorker) add(links []volume.LinkAction) {
	for _, l := range links {
		w.push(linkJob{LinkAction: l})
	}
}

func (w *linkWorker) push(j linkJob) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.queue = append(w.queue, j)
	w.cond.Signal()
}

// openAfter opens a replica's link when changed is closed, unless the engine has closed it meanwhile.
func (w *linkWorker) openAfter(changed <-chan struct{}, replica int) {
	select {
	case <-changed:
		w.push(linkJob{volume.LinkAction{Replica: replica, Open: true}, true})
	case <-w.done:
	}
}

func (w *linkWorker) run() {
	defer close(w.done)
	for {
		w.mu.Lock()
		for len(w.queue) == 0 && !w.stopped {
			w.cond.Wait()
		}
		if len(w.queue) == 0 {
			w.mu.Unlock()
			return
		}
		l := w.queue[0]
		w.queue = w.queue[1:]
		w.mu.Unlock()
		p := w.v.peer(l.Replica)
		if l.ifAwaited && !p.awaited {
			continue
		}
		p.awaited = false
		p.close()
		if l.Open {
			p.open()
		}
	}
}

// stop processes the queue and then closes every link.
func (w *linkWorker) stop() {
	w.mu.Lock()
	w.stopped = true
	w.cond.Signal()
	w.mu.Unlock()
	<-w.done
	w.v.mu.Lock()
	peers := append([]*peer(nil), w.v.peers...)
	w.v.mu.Unlock()
	for _, p := range peers {
		if p != nil {
			p.close()
		}
	}
}

func (v *Volume) peer(i int) *peer {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.peers[i]
}

// open connects to the replica's store, through function calls if the store is in this process.
func (p *peer) open() {
	v := p.v
	v.mu.Lock()
	if v.engine.State() == volume.Ended {
		v.mu.Unlock()
		return
	}
	r := v.engine.Replica(p.replica)
	p.base = p.last
	h := &handler{p: p, base: p.base}
	var opening <-chan struct{}
	if v.g.cfg.Opening != nil && r.Host == v.g.cfg.Host {
		opening = v.g.cfg.Opening() // before Local, so that no store is missed
	}
	var sub client.Submitter
	if v.g.cfg.Local != nil {
		sub = v.g.cfg.Local(r.Store)
	}
	p.local, p.addr, p.host = sub, r.Addr, r.Host
	v.mu.Unlock()
	if p.awaited = sub == nil && opening != nil; p.awaited { // the chunk server would call it missing, which costs a resync
		go v.links.openAfter(opening, p.replica)
		return
	}
	var l client.Link
	if sub != nil {
		l = client.Local(sub, h)
	} else {
		d := v.g.cfg.Dialer
		d.Prefer = uint64(v.id) + uint64(p.replica) // spreads both hosts and volumes over the network paths
		l = client.Dial(client.Config{Addr: r.Addr, Cluster: v.g.cfg.Cluster, Host: r.Host, Volume: v.name, Keys: v.g.cfg.Keys,
			Grants: v.grants.all, Dialer: d, Watch: &v.g.watch, Pool: &v.conns}, h)
	}
	v.mu.Lock()
	p.link = l
	v.mu.Unlock()
	h.ready()
}

// close closes the link. The engine handles the outstanding requests as it does for any lost
// connection.
func (p *peer) close() {
	v := p.v
	v.mu.Lock()
	l := p.link
	p.link = nil
	v.mu.Unlock()
	if l == nil {
		return
	}
	l.Close()
	v.mu.Lock()
	p.live = false
	gen := p.last
	v.mu.Unlock()
	v.step(&volume.Down{Replica: p.replica, Gen: gen, Why: "link closed"})
}
