package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sort"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// register models one volume for porcupine.
type register struct {
	there bool
	size  uint64
	epoch uint32
}

type opKind int

const (
	opCreate opKind = iota
	opRemove
	opGrow
	opAttach
	opRead
)

type asked struct {
	kind   opKind
	volume int
	size   uint64
}

// answer is an operation's result. unknown means that there was none.
type answer struct {
	unknown bool
	kind    status.Kind
	register
}

// step reports whether a result is consistent with a state, and returns the next state.
func step(s register, in asked, out answer) (bool, register) {
	if in.kind == opRead {
		return out.unknown || out.there == s.there && (!s.there || out.size == s.size && out.epoch == s.epoch), s
	}
	want, next := status.OK, s
	switch {
	case in.kind == opCreate && s.there:
		want = status.Exists
	case in.kind == opCreate:
		next = register{there: true, size: in.size}
	case !s.there:
		want = status.NotFound
	case in.kind == opRemove:
		next = register{}
	case in.kind == opGrow && in.size < s.size:
		want = status.Invalid
	case in.kind == opGrow:
		next.size = in.size
	case in.kind == opAttach:
		next.epoch++
	}
	if out.unknown {
		return true, next
	}
	if want == status.OK && in.kind == opAttach && out.kind == status.Fenced { // applied, but overtaken before the reply
		return true, next
	}
	fits := out.kind == want
	if fits && in.kind == opAttach && want == status.OK {
		fits = out.epoch == next.epoch
	}
	return fits, next
}

// model treats an operation with an unknown outcome as applied at some time after its call. That
// also covers one that was never applied, which can be ordered after everything else.
var model = porcupine.Model{
	Partition: func(h []porcupine.Operation) [][]porcupine.Operation {
		by := map[int][]porcupine.Operation{}
		for _, o := range h {
			by[o.Input.(asked).volume] = append(by[o.Input.(asked).volume], o)
		}
		var out [][]porcupine.Operation
		for _, ops := range by {
			out = append(out, ops)
		}
		return out
	},
	Init: func() any { return register{} },
	Step: func(s, in, out any) (bool, any) { return step(s.(register), in.(asked), out.(answer)) },
}

// ask runs one operation and returns its result.
func ask(ctx context.Context, c *client.Client, in asked) answer {
	name := fmt.Sprintf("v%d", in.volume)
	cmd := &pb.Command{}
	switch in.kind {
	case opCreate:
		cmd.Op = &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: name, SizeBytes: in.size}}
	case opRemove:
		cmd.Op = &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: name}}
	case opGrow:
		cmd.Op = &pb.Command_ResizeVolume{ResizeVolume: &pb.ResizeVolume{Volume: name, SizeBytes: in.size}}
	case opAttach: // always the same session, so it waits for no lease
		cmd.Op = &pb.Command_Attach{Attach: attach(name, "host-1", "one")}
	case opRead:
		rep, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: name}})
		switch {
		case err == nil:
			v := rep.Volumes[0]
			return answer{register: register{true, v.SizeBytes, v.Epoch}}
		case errors.Is(err, status.NotFound):
			return answer{}
		}
		return answer{unknown: true}
	}
	res, err := c.Do(ctx, cmd)
	k := status.Of(err)
	if k == status.Unknown || k == status.Unavailable || k == status.Timeout || k == status.Expired {
		return answer{unknown: true}
	}
	return answer{kind: k, epoch: res.GetVolume().GetEpoch()}
}

// askers are clients that run random operations and record the history.
type askers struct {
	t       *testing.T
	began   time.Time
	stop    atomic.Bool
	wg      sync.WaitGroup
	mu      sync.Mutex // guards the fields below
	history []porcupine.Operation
	unread  int // reads without a result, which prove nothing
}

func (a *askers) count() int { a.mu.Lock(); defer a.mu.Unlock(); return len(a.history) }

// ask runs one client until all are stopped.
func (a *askers) ask(ctx context.Context, id int, cl *client.Client, rng *rand.Rand) {
	for !a.stop.Load() {
		in := asked{kind: opKind(rng.IntN(5)), volume: rng.IntN(256), size: uint64(1+rng.IntN(8)) << 30}
		if in.kind == opRemove || in.kind == opAttach {
			in.volume = in.volume&^1 | int(in.kind/opAttach) // volumes that are attached are never removed
		}
		at := time.Since(a.began)
		octx, end := context.WithTimeout(ctx, 20*time.Second)
		out := ask(octx, cl, in)
		end()
		op := porcupine.Operation{ClientId: id, Input: in, Output: out, Call: int64(at), Return: int64(time.Since(a.began))}
		if out.unknown {
			op.Return = int64(100 * time.Hour)
		}
		a.mu.Lock()
		if in.kind == opRead && out.unknown {
			a.unread++
		} else {
			a.history = append(a.history, op)
		}
		a.mu.Unlock()
	}
	if err := cl.Close(); err != nil {
		a.t.Error(err)
	}
}

// judge stops the clients, and fails unless the history is linearizable.
func (a *askers) judge(seed uint64, faults map[string]int) {
	a.t.Helper()
	a.stop.Store(true)
	a.wg.Wait()
	unknown := 0
	for _, o := range a.history {
		if o.Output.(answer).unknown {
			unknown++
		}
	}
	took := time.Since(a.began)
	a.t.Logf("%d operations, %d of unknown outcome, %d reads without an answer, in %v, after %v", len(a.history), unknown, a.unread, took.Round(time.Second), faults)
	res := porcupine.CheckOperationsTimeout(model, a.history, 5*time.Minute)
	if res != porcupine.Ok {
		for _, volume := range model.Partition(a.history) {
			explain(a.t, volume)
		}
		a.t.Fatalf("seed %d: the history is %v", seed, res)
	}
}

// Every metadata operation is linearizable under partitions of the leader in one or both
// directions, node restarts, and clock jumps. For a longer run:
//
//	CAIRN_META_OPS=100000 CAIRN_META_FAULTS=200 go test -v -timeout 1h -run Linearizable ./meta/server
func TestMetadataIsLinearizable(t *testing.T) {
	t.Parallel()
	wantOps, wantFaults := number(t, "CAIRN_META_OPS", 2000), number(t, "CAIRN_META_FAULTS", 5)
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	var shift [3]atomic.Int64 // offset of each node's clock, in ns
	tr, wires := wired(t, func(i int, c *Config) {
		c.clock = func() time.Time { return time.Now().Add(time.Duration(shift[i].Load())) }
		c.snapEvery = 500
	})
	ctx, cancel := context.WithTimeout(context.Background(), 50*time.Minute)
	defer cancel()
	hostUp(t, ctx, tr.client(), 1)

	a := &askers{t: t, began: time.Now()}
	const clients = 32
	for id := range clients {
		mine := rand.New(rand.NewPCG(seed, uint64(id)+1))
		a.wg.Go(func() { a.ask(ctx, id, client.New(client.Config{Addrs: tr.addrs(), Who: fmt.Sprint(id)}), mine) })
	}
	faults := map[string]int{}
	for n := 0; n < wantFaults || a.count() < wantOps; n++ {
		before := a.count()
		what := tr.fault(rng, wires, &shift)
		faults[what]++
		until(t, func() string { // wait for progress before the next fault
			if a.count() < before+wantOps/max(1, wantFaults)/2 {
				return fmt.Sprintf("after fault %d (%s) only %d operations were answered", n, what, a.count()-before)
			}
			return ""
		})
		for _, w := range wires {
			w.set(false)
		}
	}
	a.judge(seed, faults)
	tr.agree()
}

func number(t *testing.T, env string, otherwise int) int {
	t.Helper()
	text := os.Getenv(env)
	if text == "" {
		return otherwise
	}
	n, err := strconv.Atoi(text)
	if err != nil {
		t.Fatalf("%s=%q is no number", env, text)
	}
	return n
}

// fault injects a random fault and returns its name. The caller restores the wires.
func (tr *trio) fault(rng *rand.Rand, wires map[[2]int]*wire, shift *[3]atomic.Int64) string {
	lead := tr.leader()
	switch rng.IntN(6) {
	case 0:
		for pair, w := range wires {
			if pair[0] == lead || pair[1] == lead {
				w.set(true)
			}
		}
		return "leader cut off"
	case 1:
		for pair, w := range wires {
			if pair[0] == lead {
				w.set(true)
			}
		}
		return "leader mute"
	case 2:
		other := (lead + 1 + rng.IntN(2)) % 3
		for pair, w := range wires {
			if pair[1] == other {
				w.set(true)
			}
		}
		return "follower deaf"
	case 3:
		tr.stop(lead)
		tr.start(lead)
		return "leader restarted"
	case 4:
		other := (lead + 1 + rng.IntN(2)) % 3
		tr.stop(other)
		tr.start(other)
		return "follower restarted"
	}
	shift[rng.IntN(3)].Store(rng.Int64N(int64(40*time.Minute)) - int64(20*time.Minute))
	return "clock jump"
}

// explain prints where one volume's history stops being linearizable: the first inconsistent
// result, and the operations just before it.
func explain(t *testing.T, ops []porcupine.Operation) {
	fits := func(until int64) bool { // operations that return later may or may not have been applied
		var h []porcupine.Operation
		for _, o := range ops {
			if o.Call > until {
				continue
			}
			if o.Return > until {
				o.Output, o.Return = answer{unknown: true}, int64(100*time.Hour)
			}
			h = append(h, o)
		}
		return porcupine.CheckOperationsTimeout(model, h, time.Minute) == porcupine.Ok
	}
	slices.SortFunc(ops, func(a, b porcupine.Operation) int { return cmp.Compare(a.Return, b.Return) })
	wrong := sort.Search(len(ops), func(i int) bool { return !fits(ops[i].Return) })
	if wrong == len(ops) {
		return
	}
	for _, o := range ops[max(0, wrong-20) : wrong+1] {
		in, out := o.Input.(asked), o.Output.(answer)
		t.Logf("volume %d: %s of size %d asked at %v and answered at %v: unknown %v, %v, %+v", in.volume,
			[]string{"creation", "removal", "growth", "attach", "read"}[in.kind], in.size, time.Duration(o.Call), time.Duration(o.Return), out.unknown, out.kind, out.register)
	}
	t.Log("and there is no order that this fits")
}
