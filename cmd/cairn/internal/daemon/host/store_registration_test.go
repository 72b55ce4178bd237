package host

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// registryOf calls the metadata state machine directly, and injects failures.
type registryOf struct {
	kv   *state.Mem
	seq  uint64
	away bool
	lost bool // the next reply is lost

	fickle   bool // becomes unavailable after the next reply
	markless bool // forgets the marks of stores
}

func (r *registryOf) Do(_ context.Context, cmd *pb.Command) (*pb.Result, error) {
	if r.away {
		return nil, status.Errorf(status.Unavailable, "there is no metadata")
	}
	if op := cmd.GetRegisterStore(); op != nil {
		op.Knows = nil // the stores here hold a volume that this state never created, which would prove a revert
	}
	if r.markless && cmd.GetMarkStores() != nil {
		return &pb.Result{}, nil
	}
	r.seq++
	cmd.Session, cmd.Seq = "s", r.seq
	res := state.Apply(r.kv, cmd)
	r.away = r.fickle
	if r.lost {
		r.lost = false
		return nil, status.Errorf(status.Unknown, "the answer is lost")
	}
	return res, status.New(status.Kind(res.Status), res.Detail)
}

func (r *registryOf) Query(context.Context, *pb.QueryRequest) (*pb.QueryReply, error) {
	if r.away {
		return nil, status.Errorf(status.Unavailable, "there is no metadata")
	}
	rep := &pb.QueryReply{Hosts: []*pb.HostState{{}}}
	for _, s := range state.Stores(r.kv) {
		rep.Hosts[0].Stores = append(rep.Hosts[0].Stores, &pb.StoreState{Store: s})
	}
	return rep, nil
}

func newRegistry(t *testing.T, format uint32) *registryOf {
	r := &registryOf{kv: state.NewMem()}
	state.Apply(r.kv, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: format}}})
	state.Apply(r.kv, &pb.Command{Session: "s", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
	if _, err := r.Do(t.Context(), &pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "host-1", DataAddr: "h:1"}}}}); err != nil {
		t.Fatal(err)
	}
	return r
}

// oneStore is a host's directory with one store in it.
type oneStore struct {
	t     *testing.T
	dir   string
	meta  *registryOf
	boot  int
	ver   uint64
	store *hostStore // open, or nil
}

type oneReply chan *wire.Reply

func (c oneReply) Replies(rs []*wire.Reply) { c <- rs[0] }

func (o *oneStore) open() {
	cfg, id := mount.Config{Path: filepath.Join(o.dir, "store-1"), SizeBytes: 32 << 20, Thin: true, Cluster: "c", Boot: fmt.Sprint("boot-", o.boot), Dir: o.dir, Number: 1}, ids.StoreID{1}
	if err := mount.Create(cfg, id); err != nil && status.Of(err) != status.Exists {
		o.t.Fatal(err)
	}
	s, err := mount.Open(cfg, id)
	if err != nil {
		o.t.Fatal(err)
	}
	o.store = &hostStore{Store: s}
}

func (o *oneStore) close() {
	if err := o.store.Close(); err != nil {
		o.t.Fatal(err)
	}
}

func (o *oneStore) register() error {
	return registerStores(o.t.Context(), o.meta, nil, "host-1", []*hostStore{o.store}, slog.New(slog.DiscardHandler))
}

// write writes a block and flushes it.
func (o *oneStore) write() {
	o.ver++
	data, v := make([]byte, ids.BlockSize), ids.MakeVersion(1, o.ver)
	for _, q := range []*wire.Request{
		{Kind: wire.Write, Volume: 1, Chunk: 1, Count: 1, Version: v, Epoch: 1, Data: data, Sums: []uint32{wire.BlockSum(1, 1, 0, 0, v, data)}},
		{Kind: wire.Flush, Volume: 1, Epoch: 1}} {
		c := make(oneReply, 1)
		o.store.Submit([]*wire.Request{q}, c)
		if r := <-c; r.Status != status.OK {
			o.t.Fatal(r.Err())
		}
	}
}

func (o *oneStore) copy(from, to string) {
	if out, err := exec.Command("sh", "-c", `rm -rf "$1" && cp -a --sparse=always "$0" "$1"`, from, to).CombinedOutput(); err != nil {
		o.t.Fatalf("%v: %s", err, out)
	}
}

// do performs one step of a test sequence.
func (o *oneStore) do(step string) {
	image, killed := o.dir+".image", o.dir+".killed"
	switch step {
	case "open":
		o.open()
	case "register":
		if err := o.register(); err != nil {
			o.t.Fatal(err)
		}
	case "serve":
		o.do("open")
		o.do("register")
	case "write":
		o.write()
	case "beat": // the leader records the mark of the last heartbeat
		state.Apply(o.meta.kv, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Marks: []*pb.StoreMark{o.store.mark()}}}})
	case "stop":
		o.close()
		if err := markStores(o.t.Context(), o.meta, []*hostStore{o.store}); err != nil && state.FormatOf(o.meta.kv) >= 6 {
			o.t.Fatal(err)
		}
	case "kill":
		o.copy(o.dir, killed)
		o.close()
		o.copy(killed, o.dir)
	case "alone": // opened and closed while the metadata is unavailable
		o.meta.away = true
		o.open()
		if o.register() == nil {
			o.t.Fatal("registered without metadata")
		}
		o.close()
		o.meta.away = false
	case "unheard": // registered, but killed before the reply arrived
		o.meta.lost = true
		o.open()
		if o.register() == nil {
			o.t.Fatal("the answer came")
		}
		o.do("kill")
	case "boot":
		o.boot++
	case "image":
		o.copy(o.dir, image)
	case "back":
		o.copy(image, o.dir)
	default:
		o.t.Fatalf("no step is called %q", step)
	}
}

// A whole host is restored from an image. Its store and the local record agree, so only the
// metadata knows that the store had progressed further. The store must then take a new incarnation,
// however often it was opened before it reached the metadata. A store that lost nothing keeps its
// incarnation.
func TestRestoredHostImageGetsNewIncarnation(t *testing.T) {
	for _, c := range []struct {
		story string
		older bool
	}{
		{"serve write stop serve write stop serve", false},
		{"serve write beat write kill serve write beat kill boot serve", false},
		{"serve write stop alone alone alone boot alone serve", false},
		{"serve write beat kill unheard unheard serve write beat stop serve", false},

		{"serve write image write stop back serve", true},
		{"serve write image write beat kill back boot serve", true},
		{"serve write image write stop back alone alone boot alone alone alone serve", true},
		{"serve write stop image serve write stop back serve", true},
		{"serve write stop image serve write beat kill back alone alone alone serve", true},
		{"serve write stop open image register write stop back serve", true},
		{"serve write stop unheard image serve write stop back serve", true},
	} {
		t.Run(strings.ReplaceAll(c.story, " ", "-"), func(t *testing.T) {
			t.Parallel()
			o := &oneStore{t: t, dir: filepath.Join(t.TempDir(), "host"), meta: newRegistry(t, state.Format)}
			if err := os.Mkdir(o.dir, 0o755); err != nil {
				t.Fatal(err)
			}
			steps := strings.Fields(c.story)
			for i, step := range steps {
				o.do(step)
				want := ids.Incarnation(1)
				if c.older && i == len(steps)-1 {
					want = 2
				}
				if got := o.store.Incarnation(); got != want {
					t.Fatalf("after %q, step %d, it is incarnation %d, want %d", step, i+1, got, want)
				}
			}
			o.write()
			o.do("stop")
			if o.do("serve"); c.older != (o.store.Incarnation() == 2) {
				t.Errorf("started once more it is incarnation %d", o.store.Incarnation())
			}
			o.close()
		})
	}
}

// Metadata of a state version without marks counts how often a store was opened. A refusal is
// permanent: restarting the process does not make the outdated store acceptable.
func TestARefusedStoreStaysRefused(t *testing.T) {
	o := &oneStore{t: t, dir: filepath.Join(t.TempDir(), "host"), meta: newRegistry(t, 5)}
	o.meta.markless = true // such metadata refuses the store only once
	if err := os.Mkdir(o.dir, 0o755); err != nil {
		t.Fatal(err)
	}
	for step := range strings.FieldsSeq("serve write image stop serve write stop back open") {
		o.do(step)
	}
	o.meta.fickle = true // unavailable before the store can take a new incarnation
	if err := o.register(); status.Of(err) != status.Unavailable {
		t.Fatalf("refused, and then left alone: %v", err)
	}
	o.meta.fickle, o.meta.away = false, false
	o.close()
	o.do("serve")
	if got := o.store.Incarnation(); got != 2 {
		t.Errorf("started again it is incarnation %d", got)
	}
	o.close()
}

// A caller that sees a scrub as finished also sees its completion time.
func TestFinishedScrubHasCompletionTime(t *testing.T) {
	o := &oneStore{t: t, dir: t.TempDir()}
	o.open()
	defer o.close()
	o.write()
	var clock time.Duration
	for range 2 { // the second pass starts with an earlier completion on record
		if err := o.store.BeginScrub(1 << 40); err != nil {
			t.Fatal(err)
		}
		before, now, kept := time.Now().UnixNano(), store.Scrub{Running: true}, mount.ScrubState{}
		for end := time.Now().Add(time.Minute); now.Running && time.Now().Before(end); clock += stepEvery { // the disk's reads take real time
			o.store.Store.Store.Step(clock)
			now, kept = o.store.Scrubbed()
		}
		if kept.Running || kept.Finished < before {
			t.Errorf("a pass has ended, and the record says %+v", kept)
		}
	}
}
