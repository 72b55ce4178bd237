package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
)

// This file implements the verified load. An operation passes through these stages:
//
//	1 worker.choose   draws the kind, offset and length from the seed
//	2 worker.do       records an invocation for every register it touches
//	3 Device          performs it, concurrently with others
//	4 worker.settle   records the response; a lost connection leaves the outcome unknown

// ErrDisconnected is wrapped by a Device's error when the connection was lost and the outcome is
// unknown. Any other error counts as a response from the server and fails the run.
var ErrDisconnected = errors.New("the connection was lost")

// Device is one connection to the disk under test. Its methods may be called concurrently, and
// Close makes all calls in flight return. A Device must not retain a slice after the call returns.
type Device interface {
	ReadAt(p []byte, off int64) (int, error)
	WriteAt(p []byte, off int64) (int, error)
	WriteFUA(p []byte, off int64) error
	Trim(off, n int64) error
	WriteZeroes(off, n int64) error
	Flush() error
	Close() error
}

// Config describes a load. Zero fields get the defaults in parentheses.
type Config struct {
	Dial    func(ctx context.Context) (Device, error)
	Seed    uint64
	Base    int64         // byte offset of the area under test (0)
	Blocks  uint64        // size of the area in blocks (4096)
	Conns   int           // connections (2)
	Depth   int           // operations in flight per connection (16)
	Rate    int           // total operations per second, limited so that the checker keeps up (4000)
	Ops     int           // stop after this many operations; 0 runs until the context ends
	Patient time.Duration // timeout for an operation or a reconnect; exceeding it fails the run (60 s)
	History *History      // history to continue; nil starts a new one
	// FirstClient is the first of the load's Conns × Depth client numbers. Loads that share a
	// history, and therefore a seed, must use distinct clients.
	FirstClient int
	// WholeBlocks restricts requests to whole blocks, for disks that do not support partial writes.
	WholeBlocks bool
	// Tolerate reports whether an error response is acceptable. The outcome of such a request
	// counts as unknown. If nil, every error fails the run.
	Tolerate func(error) bool
	Log      func(format string, args ...any)
}

// LoadStats holds a load's operation counts and latencies.
type LoadStats struct {
	Kinds      []KindStats
	Reconnects int // number of lost connections
	// LongestOutageNs is the longest time from the loss of a connection to the first response on
	// its replacement.
	LongestOutageNs int64
}

// KindStats holds the statistics of one kind of operation. LongestAtNs is the start of the slowest
// operation on the history's clock.
type KindStats struct {
	Kind        string
	Count       int // succeeded
	Unknown     int // interrupted by a lost connection
	Refused     int // failed with an error
	LongestNs   int64
	LongestAtNs int64
}

// Load generates verified random I/O. A Load may run several times, across crashes and against
// several devices, and its values stay unique throughout. Run and ReadAll must not be called
// concurrently.
type Load struct {
	cfg     Config
	history *History
	workers []*worker
	done    atomic.Int64 // operations started, compared with cfg.Ops

	mu     sync.Mutex
	stats  [actionCount]KindStats // guarded by mu
	lost   int                    // guarded by mu: connections lost
	outage int64                  // guarded by mu: LoadStats.LongestOutageNs
	failed error                  // guarded by mu: the first failure of a run
}

// NewLoad prepares a load. It does not connect yet.
func NewLoad(cfg Config) *Load {
	fallback := func(v *int, to int) {
		if *v == 0 {
			*v = to
		}
	}
	fallback(&cfg.Conns, 2)
	fallback(&cfg.Depth, 16)
	fallback(&cfg.Rate, 4000)
	cfg.Blocks = cmp.Or(cfg.Blocks, 4096)
	cfg.Patient = cmp.Or(cfg.Patient, time.Minute)
	cfg.History = cmp.Or(cfg.History, NewHistory())
	if cfg.Log == nil {
		cfg.Log = func(string, ...any) {}
	}
	l := &Load{cfg: cfg, history: cfg.History}
	for i := range cfg.Conns * cfg.Depth {
		l.workers = append(l.workers, &worker{load: l, id: cfg.FirstClient + i,
			rng: rand.New(rand.NewPCG(cfg.Seed, uint64(cfg.FirstClient+i))), buf: make([]byte, maxBlocks*BlockBytes)})
	}
	for a := range l.stats {
		l.stats[a].Kind = action(a).String()
	}
	return l
}

// History returns the operations recorded so far.
func (l *Load) History() *History { return l.history }

// SetDial changes how later runs connect to the disk, for example after it was attached to another
// host.
func (l *Load) SetDial(dial func(ctx context.Context) (Device, error)) { l.cfg.Dial = dial }

// Stats returns the statistics of all runs so far.
func (l *Load) Stats() LoadStats {
	l.mu.Lock()
	defer l.mu.Unlock()
	return LoadStats{Kinds: append([]KindStats(nil), l.stats[:]...), Reconnects: l.lost, LongestOutageNs: l.outage}
}

// Waiting returns the number of clients that have a request in flight.
func (l *Load) Waiting() int {
	n := 0
	for _, w := range l.workers {
		if w.busySince.Load() != 0 {
			n++
		}
	}
	return n
}

// Run generates I/O until ctx ends or Config.Ops operations are done. It returns the first failure:
// an error response, torn content or a timeout. It waits for operations in flight before it
// returns.
func (l *Load) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	l.done.Store(0)
	l.clearFailure()
	conns := make([]*conn, l.cfg.Conns)
	for i := range conns {
		conns[i] = &conn{load: l}
	}
	var wg sync.WaitGroup
	for i, w := range l.workers {
		wg.Go(func() {
			if err := w.loop(ctx, conns[i%len(conns)]); err != nil {
				l.fail(err)
				cancel()
			}
		})
	}
	unwatch := l.watch(conns)
	wg.Wait()
	unwatch()
	for _, c := range conns {
		if err := c.close(); err != nil {
			l.fail(err)
		}
	}
	return l.failure()
}

// AfterPowerLoss starts a new history in which every register initially has its value in held,
// which must be stable from then on. Use Durable to check the old history against held.
func (l *Load) AfterPowerLoss(held map[uint64]Value) {
	l.history = NewHistory()
	for register, v := range held {
		l.history.Add(Op{Client: l.cfg.FirstClient + len(l.workers), Kind: Write, Block: register, Value: v, Durable: true})
	}
}

func (l *Load) clearFailure() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failed = nil
}

func (l *Load) failure() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.failed
}

func (l *Load) fail(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.failed == nil {
		l.failed = err
	}
}

// watchEvery is the interval of the check for stuck operations.
const watchEvery = 250 * time.Millisecond

// watch unblocks workers whose operation exceeds Config.Patient by closing their connection. The
// returned function stops it.
func (l *Load) watch(conns []*conn) (end func()) {
	ctx, stop := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for linux.Sleep(ctx, watchEvery) == nil {
			l.freeStuck(conns)
		}
	})
	return func() { stop(); wg.Wait() }
}

func (l *Load) freeStuck(conns []*conn) {
	for i, w := range l.workers {
		since := w.busySince.Load()
		if since == 0 || time.Since(time.Unix(0, since)) < l.cfg.Patient {
			continue
		}
		l.fail(fmt.Errorf("an operation of client %d timed out after %v", w.id, l.cfg.Patient))
		if err := conns[i%len(conns)].close(); err != nil {
			l.fail(err)
		}
	}
}

// ReadAll reads every block of the area once, records the reads, and returns the value of each
// register. A tolerated error omits the 16 blocks of its request. After a lost connection ReadAll
// reconnects and repeats the read. It fails for the same reasons as Run.
func (l *Load) ReadAll(ctx context.Context) (map[uint64]Value, error) {
	l.clearFailure()
	c := &conn{load: l}
	unwatch := l.watch([]*conn{c})
	held := map[uint64]Value{}
	for at := uint64(0); at < l.cfg.Blocks; at += maxBlocks {
		if err := l.readBlocks(ctx, c, at, held); err != nil {
			l.fail(err) // ignored if watch has recorded the cause already
			break
		}
	}
	unwatch()
	if err := c.close(); err != nil {
		l.fail(err)
	}
	return held, l.failure()
}

func (l *Load) readBlocks(ctx context.Context, c *conn, at uint64, held map[uint64]Value) error {
	w := l.workers[0]
	r := request{action: read, off: int64(at) * BlockBytes, n: int(min(maxBlocks, l.cfg.Blocks-at)) * BlockBytes}
	spans, err := w.do(ctx, c, r)
	for errors.Is(err, ErrDisconnected) && ctx.Err() == nil {
		spans, err = w.do(ctx, c, r)
	}
	if errors.Is(err, errTolerated) {
		return nil
	}
	for _, s := range spans {
		held[s.register] = identify(w.buf[s.off-r.off:][:s.n], l.cfg.Seed, s.register)
	}
	return err
}

// redialEvery is the pause between reconnect attempts.
const redialEvery = 20 * time.Millisecond

// conn is one connection, shared by Depth workers. It connects on first use and reconnects after a
// loss.
type conn struct {
	load *Load

	mu     sync.Mutex
	dev    Device // guarded by mu; nil: not connected
	closed bool   // guarded by mu

	lostAt atomic.Int64 // Unix ns of a loss with no response since; 0 if none
}

// get returns the connected device, dialling until Config.Patient elapses or ctx ends.
func (c *conn) get(ctx context.Context) (Device, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, context.Canceled
	}
	if c.dev != nil {
		return c.dev, nil
	}
	limit, cancel := context.WithTimeout(ctx, c.load.cfg.Patient)
	defer cancel()
	for {
		dev, err := c.load.cfg.Dial(limit)
		if err == nil {
			c.dev = dev
			return dev, nil
		}
		select {
		case <-limit.Done():
			if ctx.Err() != nil { // the run has ended; this is not a timeout
				return nil, ctx.Err()
			}
			return nil, fmt.Errorf("cannot reconnect to the disk within %v: %w", c.load.cfg.Patient, err)
		case <-time.After(redialEvery):
		}
	}
}

// drop closes dev if it is still the current device.
func (c *conn) drop(dev Device, why error) {
	c.mu.Lock()
	if c.dev != dev || c.closed {
		c.mu.Unlock()
		return
	}
	c.dev = nil
	c.mu.Unlock()
	c.lostAt.CompareAndSwap(0, time.Now().UnixNano())
	// An error from closing a broken connection is only logged.
	if err := dev.Close(); err != nil {
		why = errors.Join(why, err)
	}
	c.load.mu.Lock()
	c.load.lost++
	c.load.mu.Unlock()
	c.load.cfg.Log("load: connection lost (%v), reconnecting", why)
}

// answered ends an outage.
func (c *conn) answered() {
	at := c.lostAt.Swap(0)
	if at == 0 {
		return
	}
	took := time.Since(time.Unix(0, at)).Nanoseconds()
	c.load.mu.Lock()
	defer c.load.mu.Unlock()
	c.load.outage = max(c.load.outage, took)
}

func (c *conn) close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	if c.dev == nil {
		return nil
	}
	dev := c.dev
	c.dev = nil
	if err := dev.Close(); err != nil && !errors.Is(err, ErrDisconnected) {
		return fmt.Errorf("cannot close the connection to the disk: %w", err)
	}
	return nil
}
