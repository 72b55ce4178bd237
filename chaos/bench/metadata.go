package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// This benchmark measures the metadata service alone: three node processes with logs on the local
// disk, real TCP, and clients that keep many commands in flight.

const (
	metaClients = 16 // each with up to 8 commands in flight
	metaFlights = 8
	allocBatch  = 64 // chunks per allocation, as a gateway batches them
	createBatch = 16 // volumes per batched create command
)

// MetaFigures is what RunMeta measures.
type MetaFigures struct {
	Paced           []MetaPaced  `json:"paced"`
	Creates         []MetaCreate `json:"creations"`
	ChunksPerSecond float64      `json:"chunkAllocationsPerSecond"`
	ChunkCPUUs      float64      `json:"cpuUsPerChunk"`
	FullReadP50Ms   float64      `json:"fullReadP50Ms"` // linearizable, under saturating load
	FullReadP99Ms   float64      `json:"fullReadP99Ms"`
	LeaderLossMs    float64      `json:"leaderLossMs"` // from its kill -9 to the next command's reply, with 1 s heartbeats
	each            time.Duration
}

// MetaPaced is the result of a load at the target rates, with 200 concurrent linearizable reads per
// second.
type MetaPaced struct {
	Batch     int     `json:"volumesPerCommand"`
	Creates   float64 `json:"creationsPerSecond"`
	Chunks    float64 `json:"allocationsPerSecond"`
	ReadP50Ms float64 `json:"readP50Ms"`
	ReadP99Ms float64 `json:"readP99Ms"`
}

// MetaCreate is the maximum rate of volume creation.
type MetaCreate struct {
	Batch     int     `json:"volumesPerCommand"`
	PerSecond float64 `json:"perSecond"`
	CPUUs     float64 `json:"cpuUsPerVolume"` // all three nodes and the clients
}

// metaTrio is three local metadata nodes.
type metaTrio struct {
	peers [3]machines.Peer
	nodes []*machines.Daemon
}

func startMetaTrio(ctx context.Context, bin, dir string) (m *metaTrio, err error) {
	m = &metaTrio{}
	for i := range m.peers {
		var addr [2]string
		for k := range addr {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				return m, err
			}
			addr[k] = l.Addr().String()
			if err := l.Close(); err != nil {
				return m, err
			}
		}
		m.peers[i] = machines.Peer{ID: fmt.Sprintf("meta-%d", i+1), Raft: addr[0], API: addr[1]}
	}
	for _, p := range m.peers {
		own := filepath.Join(dir, p.ID)
		cfg := machines.MetaConfig("bench", own, p, m.peers[:])
		cfg["timeout_ms"] = 1000
		if err := cfg.Write(own + ".toml"); err != nil {
			return m, err
		}
		m.nodes = append(m.nodes, &machines.Daemon{Name: p.ID, Program: bin, Kind: "meta", Config: own + ".toml", Log: own + ".log"})
	}
	return m, machines.Start(ctx, m.nodes...)
}

// close kills the nodes, whose data is discarded.
func (m *metaTrio) close() error { return machines.Stop(syscall.SIGKILL, m.nodes...) }

// cpuTime is the processor time that nodes and clients have used so far.
func (m *metaTrio) cpuTime() (time.Duration, error) {
	pids := []int{os.Getpid()}
	for _, n := range m.nodes {
		pids = append(pids, n.Process().Pid())
	}
	return machines.CPUTime(pids)
}

func (m *metaTrio) apis() (out []string) {
	for _, p := range m.peers {
		out = append(out, p.API)
	}
	return out
}

// RunMeta measures the metadata service.
func RunMeta(ctx context.Context, cfg Config) error {
	return cfg.within(ctx, func(dir string) (_ result, err error) {
		m, err := startMetaTrio(ctx, cfg.Bin, dir)
		defer func() { err = errors.Join(err, m.close()) }()
		if err != nil {
			return nil, err
		}
		b := &metaBench{m: m, bin: cfg.Bin, each: cfg.Each}
		for range metaClients {
			c := metaclient.New(metaclient.Config{Who: "bench", Addrs: m.apis()})
			b.clients = append(b.clients, c)
			defer func() { err = errors.Join(err, c.Close()) }()
		}
		return b.run(ctx)
	})
}

type metaBench struct {
	m       *metaTrio
	bin     string
	each    time.Duration
	clients []*metaclient.Client
	made    atomic.Int64
	vols    []*pb.Volume // one per worker
	next    []uint32     // each worker's next chunk index
	until   time.Time    // the load's end

	mu    sync.Mutex // guards reads
	reads []time.Duration
}

func (b *metaBench) run(ctx context.Context) (f *MetaFigures, err error) {
	f = &MetaFigures{each: b.each}
	if err := b.hosts(ctx); err != nil {
		return nil, err
	}
	if err := b.attach(ctx); err != nil {
		return nil, err
	}
	if err := b.upgraded(ctx); err != nil {
		return nil, err
	}
	for _, batch := range []int{createBatch, 1} {
		var creates, chunks atomic.Int64
		_, _, err = b.load(ctx, func(ctx context.Context, c *metaclient.Client, worker int) (int, error) {
			return b.mixed(ctx, c, worker, batch, &creates, &chunks)
		})
		if err != nil {
			return nil, err
		}
		p := MetaPaced{Batch: batch, Creates: float64(creates.Load()) / b.each.Seconds(), Chunks: float64(chunks.Load()) / b.each.Seconds()}
		p.ReadP50Ms, p.ReadP99Ms = b.latencies()
		f.Paced = append(f.Paced, p)
	}
	for _, batch := range []int{createBatch, 1} {
		n, cpu, err := b.load(ctx, b.creator(batch))
		if err != nil {
			return nil, err
		}
		f.Creates = append(f.Creates, MetaCreate{batch, float64(n) / b.each.Seconds(), float64(cpu.Microseconds()) / float64(max(1, n))})
	}
	n, cpu, err := b.load(ctx, b.allocate)
	if err != nil {
		return nil, err
	}
	f.ChunksPerSecond, f.ChunkCPUUs = float64(n)/b.each.Seconds(), float64(cpu.Microseconds())/float64(max(1, n))
	f.FullReadP50Ms, f.FullReadP99Ms = b.latencies()
	f.LeaderLossMs, err = b.leaderLoss(ctx)
	return f, err
}

// creator returns a load function that creates batch volumes with one command.
func (b *metaBench) creator(batch int) func(context.Context, *metaclient.Client, int) (int, error) {
	return func(ctx context.Context, c *metaclient.Client, _ int) (int, error) {
		var names []string
		for range batch {
			names = append(names, fmt.Sprintf("v%d", b.made.Add(1)))
		}
		like := &pb.CreateVolume{SizeBytes: 1 << 40}
		cmd := &pb.Command{Op: &pb.Command_CreateVolumes{CreateVolumes: &pb.CreateVolumes{Like: like, Names: names}}}
		if batch == 1 {
			like.Name = names[0]
			cmd.Op = &pb.Command_CreateVolume{CreateVolume: like}
		}
		_, err := c.Do(ctx, cmd)
		return batch, err
	}
}

// upgraded waits until the new cluster uses the newest state version.
func (b *metaBench) upgraded(ctx context.Context) error {
	for ; ; linux.Sleep(ctx, 50*time.Millisecond) {
		nodes, err := b.clients[0].Members(ctx)
		if err != nil || !slices.ContainsFunc(nodes, func(n *pb.NodeReply) bool { return n.FormatInUse < n.Format }) {
			return err
		}
	}
}

// attach creates and attaches a volume for each worker.
func (b *metaBench) attach(ctx context.Context) error {
	b.vols, b.next = make([]*pb.Volume, metaClients*metaFlights), make([]uint32, metaClients*metaFlights)
	for i := range b.vols {
		if _, err := b.creator(1)(ctx, b.clients[i%metaClients], i); err != nil {
			return err
		}
		res, err := b.clients[i%metaClients].Do(ctx, &pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: fmt.Sprintf("v%d", i+1), Host: "host-1", Session: "bench"}}})
		if err != nil {
			return err
		}
		b.vols[i] = res.Volume
	}
	return nil
}

// allocate adds chunks to the worker's volume.
func (b *metaBench) allocate(ctx context.Context, c *metaclient.Client, worker int) (int, error) {
	v, a := b.vols[worker], &pb.Allocate{PreferHost: "host-1"}
	a.VolumeId, a.Epoch, a.Revision = v.Id, v.Epoch, v.Revision
	for range allocBatch {
		a.Indices = append(a.Indices, b.next[worker])
		b.next[worker] = (b.next[worker] + 1) % (1 << 14)
	}
	res, err := c.Do(ctx, &pb.Command{Op: &pb.Command_Allocate{Allocate: a}})
	if err == nil {
		b.vols[worker] = res.Volume
	}
	return allocBatch, err
}

// The target load. Workers are staggered so that together they request 1,024 creations and 5,120
// chunks per second at an even rate.
const (
	metaMixedCreates = 1024
	metaMixedAllocs  = 80 // commands
)

// mixed waits for the worker's turn. Most workers then create volumes, and the rest allocate
// chunks.
func (b *metaBench) mixed(ctx context.Context, c *metaclient.Client, worker, batch int, creates, chunks *atomic.Int64) (int, error) {
	const allocators = 16
	rank, of, rate := worker, allocators, metaMixedAllocs
	if worker >= allocators {
		rank, of, rate = worker-allocators, metaClients*metaFlights-allocators, metaMixedCreates/batch
	}
	each := time.Second * time.Duration(of) / time.Duration(rate)
	if err := linux.Sleep(ctx, each-time.Duration(time.Now().UnixNano()+int64(rank)*int64(each)/int64(of))%each); err != nil {
		return 0, err
	}
	do, done := b.creator(batch), creates
	if worker < allocators {
		do, done = b.allocate, chunks
	}
	n, err := do(ctx, c, worker)
	if time.Now().Before(b.until) {
		done.Add(int64(n))
	}
	return n, err
}

// latencies returns p50 and p99 of the reads since the last call, in ms.
func (b *metaBench) latencies() (p50, p99 float64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	slices.Sort(b.reads)
	if k := len(b.reads); k > 0 {
		p50, p99 = b.reads[k/2].Seconds()*1e3, b.reads[k*99/100].Seconds()*1e3
	}
	b.reads = nil
	return p50, p99
}

// hosts registers three hosts and sends their first heartbeats.
func (b *metaBench) hosts(ctx context.Context) error {
	c := b.clients[0]
	for i := range byte(3) {
		name, id := fmt.Sprintf("host-%d", i+1), append(make([]byte, 15), i+1)
		for _, cmd := range []*pb.Command{
			{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: name, DataAddr: name + ":1", Features: state.Features()}}}},
			{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: id, Incarnation: 1, Host: name, CapacityBytes: 1 << 50}}}}} {
			if _, err := c.Do(ctx, cmd); err != nil {
				return err
			}
		}
		if err := b.beat(ctx, i); err != nil {
			return err
		}
	}
	return nil
}

func (b *metaBench) beat(ctx context.Context, i byte) error {
	id := append(make([]byte, 15), i+1)
	_, err := b.clients[0].Renew(ctx, &pb.RenewRequest{Host: fmt.Sprintf("host-%d", i+1), Session: "bench", Usage: []*pb.StoreUsage{{Store: id, CapacityBytes: 1 << 50, Condition: pb.StoreUsage_OK}}})
	return err
}

// load runs do on all workers for one period, along with heartbeats and a reader. It returns the
// number of items done and the CPU time used.
func (b *metaBench) load(ctx context.Context, do func(ctx context.Context, c *metaclient.Client, worker int) (int, error)) (n int64, cpu time.Duration, err error) {
	var done atomic.Int64
	var wg sync.WaitGroup
	b.until = time.Now().Add(b.each)
	end, cancel := context.WithDeadline(ctx, b.until)
	defer cancel()
	errs := make(chan error, metaClients*metaFlights+2)
	began, err := b.m.cpuTime()
	if err != nil {
		return 0, 0, err
	}
	for w := range metaClients * metaFlights {
		wg.Go(func() {
			for end.Err() == nil {
				k, err := do(ctx, b.clients[w%metaClients], w)
				if err != nil {
					errs <- err
					return
				}
				if end.Err() == nil {
					done.Add(int64(k))
				}
			}
		})
	}
	wg.Go(func() { errs <- b.read(ctx) })
	wg.Go(func() {
		t := time.NewTicker(time.Second)
		defer t.Stop()
		for end.Err() == nil {
			for i := range byte(3) {
				if err := b.beat(ctx, i); err != nil {
					errs <- err
					return
				}
			}
			select {
			case <-t.C:
			case <-end.Done():
			}
		}
	})
	wg.Wait()
	ended, err := b.m.cpuTime()
	close(errs)
	for e := range errs {
		err = errors.Join(err, e)
	}
	return done.Load(), ended - began, err
}

// metaReadEvery is the interval at which reads are due. Latency counts from the due time, so it
// includes time spent queued behind a slow read.
const metaReadEvery = 5 * time.Millisecond

// read measures reads from a separate process, as hosts issue them. In this process a read would
// compete with 128 workers.
func (b *metaBench) read(ctx context.Context) error {
	cmd := exec.CommandContext(ctx, b.bin, "bench", "meta-reader", strings.Join(b.m.apis(), ","), b.each.String())
	out, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("reader process: %w", err)
	}
	var took []time.Duration
	if err := json.Unmarshal(out, &took); err != nil {
		return fmt.Errorf("cannot parse the reader's output: %w", err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.reads = append(b.reads, took...)
	return nil
}

// ReadMeta issues linearizable metadata reads at a steady rate and writes their latencies, in
// nanoseconds, as a JSON list.
func ReadMeta(ctx context.Context, w io.Writer, addrs []string, each time.Duration) (err error) {
	c := metaclient.New(metaclient.Config{Who: "bench", Addrs: addrs})
	defer func() { err = errors.Join(err, c.Close()) }()
	took := []time.Duration{}
	began := time.Now()
	for due := began; due.Sub(began) < each; due = due.Add(metaReadEvery) {
		time.Sleep(time.Until(due))
		if _, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}}); err != nil {
			return err
		}
		took = append(took, time.Since(due))
	}
	return json.NewEncoder(w).Encode(took)
}

// leaderLoss kills the leader and times the next command.
func (b *metaBench) leaderLoss(ctx context.Context) (ms float64, err error) {
	nodes, err := b.clients[1].Members(ctx)
	if err != nil {
		return 0, err
	}
	for i, p := range b.m.peers {
		if !slices.ContainsFunc(nodes, func(n *pb.NodeReply) bool { return n.Leader && n.Name == p.ID }) {
			continue
		}
		at := time.Now()
		if err := b.m.nodes[i].Stop(syscall.SIGKILL); err != nil {
			return 0, err
		}
		if _, err := b.clients[1].Do(ctx, &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "after", SizeBytes: 1 << 30}}}); err != nil {
			return 0, err
		}
		return time.Since(at).Seconds() * 1e3, nil
	}
	return 0, errors.New("the metadata nodes have no leader")
}

func (f *MetaFigures) table() string {
	var out strings.Builder
	fmt.Fprintf(&out, "metadata service, three node processes, %v per run\n", f.each)
	for _, p := range f.Paced {
		fmt.Fprintf(&out, "linearizable read   median %.2f ms, p99 %.2f ms, during %.0f creations/s (%d per command) and %.0f "+
			"allocations/s, target p99 < 10: %s\n",
			p.ReadP50Ms, p.ReadP99Ms, p.Creates, p.Batch, p.Chunks, met(p.ReadP99Ms < 10 && p.Creates >= 1000 && p.Chunks >= 5000))
	}
	for _, c := range f.Creates {
		fmt.Fprintf(&out, "volume creations    %8.0f /s   %6.0f µs CPU each (three nodes and clients), %d per command, target ≥ 1000: %s\n",
			c.PerSecond, c.CPUUs, c.Batch, met(c.PerSecond >= 1000))
	}
	fmt.Fprintf(&out, `chunk allocations   %8.0f /s   %6.1f µs CPU each, %d per command, target ≥ 5000: %s
linearizable read   median %.2f ms, p99 %.2f ms, under a saturating load of creations or allocations
leader failover     %.0f ms until the next command completes, target < 4000: %s
`, f.ChunksPerSecond, f.ChunkCPUUs, allocBatch, met(f.ChunksPerSecond >= 5000), f.FullReadP50Ms, f.FullReadP99Ms, f.LeaderLossMs, met(f.LeaderLossMs < 4000))
	return out.String()
}
