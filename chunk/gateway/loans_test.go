package gateway

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// memMeta is an in-process metadata service with the real state machine.
type memMeta struct {
	t   *testing.T
	mu  sync.Mutex // guards the fields below
	kv  *state.Mem
	seq uint64
}

func newMeta(t *testing.T) *memMeta {
	m := &memMeta{t: t, kv: state.NewMem()}
	state.Apply(m.kv, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: state.Format}}})
	state.Apply(m.kv, &pb.Command{Session: "s", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
	m.ok(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "h1", DataAddr: "h1:1"}}}})
	m.ok(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: make([]byte, 16), Incarnation: 1, Host: "h1", CapacityBytes: 1 << 40}}}})
	m.ok(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: 1 << 30, Replicas: 1}}})
	return m
}

func (m *memMeta) ok(cmd *pb.Command) {
	m.t.Helper()
	if _, err := m.Do(m.t.Context(), cmd); err != nil {
		m.t.Fatal(err)
	}
}

func (m *memMeta) Do(_ context.Context, cmd *pb.Command) (*pb.Result, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if state.FormatOf(m.kv) == 6 && (cmd.GetRecordKeys() != nil || cmd.GetBeginRekey() != nil) {
		return &pb.Result{}, nil // the gateway leaves the data of release 978e5665, which sends neither
	}
	m.seq++
	cmd.Session, cmd.Seq = "s", m.seq
	res := state.Apply(m.kv, cmd)
	return res, status.New(status.Kind(res.Status), res.Detail)
}

func (m *memMeta) Query(_ context.Context, q *pb.QueryRequest) (*pb.QueryReply, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	rep := &pb.QueryReply{Volumes: state.Volumes(m.kv)}
	for _, v := range rep.Volumes {
		state.MemberMarker(m.kv)(v)
	}
	if name := q.GetVolume(); name != "" {
		rep.Volumes = slices.DeleteFunc(rep.Volumes, func(v *pb.Volume) bool { return v.Name != name && fmt.Sprint("id:", v.Id) != name })
	}
	if q.GetWithChunks() && len(rep.Volumes) == 1 {
		rep.Chunks = state.Chunks(m.kv, rep.Volumes[0].Id)
	}
	if q.GetWithOrigins() && len(rep.Volumes) == 1 {
		rep.Origins = state.Origins(m.kv, rep.Volumes[0])
	}
	return rep, nil
}

// Each returns the chunk map in two parts, after an initial reply that was interrupted.
func (m *memMeta) Each(_ context.Context, q *pb.QueryRequest, take func(part *pb.QueryReply, first bool) error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	all := state.Volumes(m.kv)
	v := all[slices.IndexFunc(all, func(v *pb.Volume) bool { return fmt.Sprint("id:", v.Id) == q.GetVolume() })]
	cs := state.Chunks(m.kv, v.Id)
	for _, p := range []struct {
		v     []*pb.Volume
		cs    []*pb.Chunk
		first bool
	}{{[]*pb.Volume{v}, cs[:min(1, len(cs))], true}, {[]*pb.Volume{v}, cs[:len(cs)/2], true}, {nil, cs[len(cs)/2:], false}} {
		part := &pb.QueryReply{Volumes: p.v}
		for _, c := range p.cs {
			part.Runs = append(part.Runs, &pb.ChunkRun{First: c, Count: 1})
		}
		if err := take(part, p.first); err != nil {
			return err
		}
	}
	return nil
}

func (m *memMeta) Renew(context.Context, *pb.RenewRequest) (*pb.RenewReply, error) {
	return &pb.RenewReply{LeaseMs: 1 << 30}, nil
}

// holder returns the host that holds the volume, with an asterisk if it is only borrowed.
func (m *memMeta) holder() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	v := state.VolumeByName(m.kv, "v")
	return v.HolderHost + strings.Repeat("*", map[bool]int{true: 1}[v.Borrowed])
}

func testGateway(t *testing.T, m Meta, host string) *Gateway {
	g := withoutHeartbeat(Config{Host: host, Meta: m, Alone: true, Log: slog.New(slog.DiscardHandler)})
	t.Cleanup(func() {
		_, err := g.renew() // the last flush needs a lease
		if err := errors.Join(err, g.Close(context.Background())); err != nil {
			t.Error(err)
		}
	})
	return g
}

// Each script alternates between a step (by a borrowing command, a user, a VM or another host) and
// the expected holder after it. An asterisk means that the volume is only borrowed.
func TestBorrowedVolumeDetachesWhenUnused(t *testing.T) {
	for _, script := range []string{
		"borrow h1* return -",
		"borrow h1* attach h1 return h1 detach -",
		"attach h1 borrow h1 return h1",
		"borrow h1* borrow h1* return h1* return -",
		"borrow h1* attach2 h2 return h2",
		"borrow h1* giveup h2 return h2",
		"borrow h1* attach h1 giveup! h1 return h1",
		"attach h1 borrow h1 release h1* return -",
		"attach h1 borrow h1 release h1* attach h1 return h1",
		"attach h1 release -",
		"attach h1 open h1 release h1* idle h1* close h1* idle -",
		"borrow h1* open h1* return h1* close h1* idle -",
		"borrow h1* open h1* return h1* attach h1 close h1 idle h1",
		"borrow h1* restart -",
		"attach h1 borrow h1 restart h1",
	} {
		t.Run(script, func(t *testing.T) {
			t.Parallel()
			m, users := newMeta(t), 0
			one, two := testGateway(t, m, "h1"), testGateway(t, m, "h2")
			one.cfg.Users = func(string) int { return users }
			ctx := t.Context()
			var loans []*Loan
			steps := strings.Fields(script)
			for i := 0; i < len(steps); i += 2 {
				do, fails := strings.CutSuffix(steps[i], "!")
				var err error
				switch do {
				case "borrow":
					var l *Loan
					l, err = one.Borrow(ctx, "v", "a test")
					loans = append(loans, l)
				case "return":
					if users == 0 {
						err = one.Return(ctx, loans[0])
					} else { // skip the wait for a departing client
						delete(loans[0].loans, loans[0])
						err = one.detachUnused(ctx, loans[0].Volume)
					}
					loans = loans[1:]
				case "attach":
					_, err = one.Attach(ctx, "v", false)
				case "attach2":
					_, err = two.Attach(ctx, "v", false)
				case "giveup":
					err = one.GiveUp(ctx, "v", Target{Host: "h2", Session: two.Session()})
				case "detach":
					err = one.Detach(ctx, "v", false)
				case "release":
					err = one.Release(ctx, "v", users > 0)
				case "open":
					users = 1
				case "close":
					users = 0
				case "idle":
					err = one.detachUnused(ctx, one.Volumes()[0])
				case "restart":
					testGateway(t, m, "h1").Recover(ctx)
				}
				if (err != nil) != fails {
					t.Fatalf("%s: %v", steps[i], err)
				}
				if got := m.holder(); got != strings.TrimPrefix(steps[i+1], "-") {
					t.Fatalf("after %s (step %d) %q has it, and not %q", do, i/2+1, got, steps[i+1])
				}
			}
		})
	}
}

// interrupting is a metadata service that interrupts the command while it replies.
type interrupting struct {
	*memMeta
	interrupt context.CancelFunc
}

func (m *interrupting) Do(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	res, err := m.memMeta.Do(ctx, cmd)
	m.interrupt()
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return res, err
}

// A command that is interrupted while borrowing a volume leaves it detached.
func TestBorrowInterruptedCanBeReturned(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	m := &interrupting{newMeta(t), interrupt}
	g := testGateway(t, m, "h1")
	l, err := g.Borrow(ctx, "v", "a test")
	if err == nil {
		err = g.Return(t.Context(), l)
	}
	if has := m.holder(); err != nil || has != "" {
		t.Errorf("%q has the volume: %v", has, err)
	}
}

// A snapshot that was explicitly attached outlives the commands that read it.
func TestBorrowedSnapshotDetachesWhenUnused(t *testing.T) {
	m := newMeta(t)
	g := testGateway(t, m, "h1")
	ctx := t.Context()
	v, err := g.Attach(ctx, "v", false)
	if err != nil {
		t.Fatal(err)
	}
	m.ok(&pb.Command{Op: &pb.Command_PrepareSnapshot{PrepareSnapshot: &pb.PrepareSnapshot{VolumeId: uint64(v.id), Epoch: uint32(v.epoch)}}})
	m.ok(&pb.Command{Op: &pb.Command_NameSnapshots{NameSnapshots: &pb.NameSnapshots{Name: "s", Cuts: []*pb.Cut{{VolumeId: uint64(v.id), SizeBytes: 1 << 30}}}}})
	for _, wanted := range []bool{false, true} {
		l, err := g.Borrow(ctx, "v@s", "a test")
		if err == nil && wanted {
			_, err = g.Show(ctx, "v@s")
		}
		if err == nil {
			err = g.Return(ctx, l)
		}
		if err != nil || len(g.Shown()) > 0 != wanted {
			t.Fatalf("wanted by somebody else: %v; %d views are left (%v)", wanted, len(g.Shown()), err)
		}
	}
}

func TestReturnWaitsOnlyForTheCommandsOwnClients(t *testing.T) {
	for other, use := range map[string]func(g *Gateway) error{
		"a VM":            func(g *Gateway) error { _, err := g.Attach(t.Context(), "v", false); return err },
		"an earlier loan": func(g *Gateway) error { _, err := g.Borrow(t.Context(), "v", "a restore"); return err },
	} {
		g := testGateway(t, newMeta(t), "h1")
		var own atomic.Int32 // polls until the command's client is gone
		g.cfg.Users = func(string) int {
			if own.Add(-1) >= 0 {
				return 2
			}
			return 1 // the other
		}
		if err := use(g); err != nil {
			t.Fatal(err)
		}
		l, err := g.Borrow(t.Context(), "v", "a test")
		if err != nil {
			t.Fatal(err)
		}
		own.Store(1)
		if err := g.Return(t.Context(), l); err != nil {
			t.Fatal(err)
		}
		if polls := 1 - own.Load(); polls < 2 || polls > 3 {
			t.Errorf("beside %s, the clients were counted %d times", other, polls)
		}
	}
}

// If the metadata still said "borrowed", another host could take a running VM's disk without a takeover.
func TestKeptVolumeIsNotBorrowedAfterAnUnansweredRelease(t *testing.T) {
	r := newRig(t, "", state.Format)
	r.attach()
	l, err := r.g.Borrow(r.patience(), "v", "a test") // it stays attached meanwhile
	r.must(err)
	r.inject(faults{applied: func(cmd *pb.Command) error {
		if cmd.GetLendVolume().GetBorrowed() {
			return status.New(status.Timeout, "no reply")
		}
		return nil
	}})
	r.must(r.g.Release(r.patience(), "v", true))
	if !r.volume().Borrowed {
		t.Fatal("the release was not committed")
	}
	r.attach()
	r.must(r.g.Return(r.patience(), l))
	if v := r.volume(); v.Borrowed || v.HolderHost == "" {
		t.Errorf("the volume is attached on %q, temporarily: %v", v.HolderHost, v.Borrowed)
	}
}
