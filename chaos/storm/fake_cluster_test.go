package storm

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/storm/report"
	"github.com/cairnstore/cairn/chaos/storm/scenario"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// fakeCairn is the command line of a fakeCluster. A file named after a command has its shell code, and
// other commands succeed silently.
const fakeCairn = `cd "$0"; echo "$@" >>calls; [ ! -e "$1 $2" ] || . "./$1 $2"`

// fakeCluster is the first round of a run on two hosts, which behave correctly until a test changes them.
// Its volumes are files behind real NBD servers.
type fakeCluster struct {
	*play
	t    *testing.T
	ctx  context.Context // ends with the first failure of a client or the program
	dir  string
	meta *fakeMeta
	bug  atomic.Pointer[diskBug]

	disks sync.Mutex // one request at a time
}

// A diskBug answers a request in the place of export.perform.
type diskBug func(export, *volume.Op) status.Kind

// newFakeCluster takes a scenario whose lines are separated by ";".
func newFakeCluster(t *testing.T, text string) *fakeCluster {
	f := &fakeCluster{t: t, meta: &fakeMeta{}}
	sc, err := scenario.Parse("x", strings.ReplaceAll(text, ";", "\n"))
	f.must(err)
	f.dir, err = os.MkdirTemp("", "storm") // the path of t.TempDir can be too long for a socket
	f.must(err)
	t.Cleanup(func() { f.must(os.RemoveAll(f.dir)) })
	s := &storm{cfg: Config{Scenario: sc, Faults: io.Discard, Talk: io.Discard}, rounds: []*scenario.Scenario{sc},
		rig: &rig{Cluster: cluster.Reach(f.dir, []string{"sh", "-c", fakeCairn, f.dir}), meta: f.meta}}
	s.rep, s.teller = s.newReport(), &teller{commands: newCommands(s.rig, 0)}
	f.play = s.newPlay(sc, &report.Round{Number: 1}, nil)
	ctx, failed := context.WithCancelCause(t.Context())
	f.ctx = ctx
	f.clients.fail.Store(&failed)
	f.setBug(export.perform)
	f.serve("host-1")
	f.serve("host-2")
	t.Cleanup(func() { f.own.halt(); _ = f.clients.halt() }) // the test has seen their failures

	f.write("holder", "host-1\n")
	f.answer("host ls", `echo '[{"name":"host-1","up":true},{"name":"host-2","up":true}]'`)
	f.answer("store ls", `echo '[{"id":"s1","host":"host-1"}]'`)
	f.answer("volume attach", `[ $3 != v ] || echo $5 >holder`)
	f.replicasOn("host-2", "in-sync")
	f.must(f.rig.locate(ctx))
	return f
}

func (f *fakeCluster) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fakeCluster) write(name, text string) {
	f.must(os.WriteFile(filepath.Join(f.dir, name), []byte(text), 0o600))
}

// answer sets the shell code of a command such as "volume ls".
func (f *fakeCluster) answer(name, code string) { f.write(name, code) }

// replicasOn gives every volume an in-sync replica on host-1, and one in some state on another host.
func (f *fakeCluster) replicasOn(host, state string) {
	f.answer("volume show", `read holder <holder; printf '{"attachedOn":"%s","uri":"nbd:","replicas":2,"members":[
		{"host":"host-1","inSync":true,"state":"in-sync"},{"host":"`+host+`","inSync":true,"state":"`+state+`"}]}' $holder`)
}

func (f *fakeCluster) setBug(b diskBug) { f.bug.Store(&b) }

// work runs the blocks load briefly.
func (f *fakeCluster) work() {
	f.clients.start(f.ctx)
	f.must(errors.Join(f.clients.calm(f.ctx, 200), f.clients.halt()))
}

// within calls a check that waits in vain, in virtual time. It must not use NBD.
func (f *fakeCluster) within(most time.Duration, check func(context.Context) error) (err error) {
	synctest.Test(f.t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), most)
		defer cancel()
		err = check(ctx)
	})
	return err
}

// runVM starts a process that looks like a VM's QEMU on a host.
func (f *fakeCluster) runVM(name, host string) {
	cmd := exec.Command("sh", "-c", "echo; read never", "guest="+name, filepath.Join(f.dir, host))
	in, err := cmd.StdinPipe()
	f.must(err)
	out, err := cmd.StdoutPipe()
	f.must(errors.Join(err, cmd.Start()))
	f.t.Cleanup(func() { f.must(in.Close()); _ = cmd.Wait() }) // its read fails
	_, err = out.Read(make([]byte, 1))
	f.must(err)
}

func (f *fakeCluster) serve(host string) {
	f.must(os.Mkdir(filepath.Join(f.dir, host), 0o700))
	l, err := server.ListenUnix(server.Socket{Path: f.rig.socket(host)})
	f.must(err)
	s := server.New(server.Config{Exports: export{f: f, host: host}})
	go func() { _ = s.Serve(l) }() // until it is closed
	f.t.Cleanup(func() { f.must(s.Close(context.Background())) })
}

// export is a volume as one host serves it. Without a name, it lists and opens the others.
type export struct {
	f          *fakeCluster
	host, name string
}

func (e export) List() []string                          { return nil }
func (e export) Open(name string) (volume.Target, error) { return export{e.f, e.host, name}, nil }
func (e export) Size() uint64                            { return fillBytes }
func (e export) ReadOnly() bool                          { return false }
func (e export) Extents(_, n uint64) []volume.Extent     { return []volume.Extent{{Len: n}} }

func (e export) Submit(ops []*volume.Op) {
	for _, op := range ops {
		e.f.disks.Lock()
		result := (*e.f.bug.Load())(e, op)
		e.f.disks.Unlock()
		op.User.(volume.Completer).Complete([]volume.Done{{Op: op, Status: result}})
	}
}

func (e export) perform(op *volume.Op) status.Kind {
	file, err := os.OpenFile(filepath.Join(e.f.dir, e.name+".disk"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return status.IO
	}
	switch op.Kind {
	case volume.OpFlush:
	case volume.OpRead:
		clear(op.Data)
		if _, err = file.ReadAt(op.Data, int64(op.Off)); errors.Is(err, io.EOF) {
			err = nil
		}
	case volume.OpWrite:
		_, err = file.WriteAt(op.Data, int64(op.Off))
	default:
		_, err = file.WriteAt(make([]byte, op.Len), int64(op.Off))
	}
	return status.Of(errors.Join(err, file.Close()))
}

// answers is a bug that ignores the writes to some volumes, and answers them with a status.
func answers(prefix string, result status.Kind) diskBug {
	return func(e export, op *volume.Op) status.Kind {
		if op.Kind == volume.OpWrite && strings.HasPrefix(e.name, prefix) {
			return result
		}
		return e.perform(op)
	}
}

// fakeMeta answers every command and query alike.
type fakeMeta struct {
	metadata
	err  error
	vms  map[string]*pb.VM
	down string // a host
}

func (m *fakeMeta) Close() error { return nil }

func (m *fakeMeta) Do(context.Context, *pb.Command) (*pb.Result, error) {
	return &pb.Result{Volume: &pb.Volume{Epoch: 2}}, m.err
}

func (m *fakeMeta) Query(_ context.Context, q *pb.QueryRequest) (*pb.QueryReply, error) {
	return &pb.QueryReply{Vms: []*pb.VM{m.vms[q.GetVm()]}}, m.err
}

func (m *fakeMeta) Hosts(context.Context) (hosts []*pb.HostState, err error) {
	for _, name := range []string{"host-1", "host-2"} {
		hosts = append(hosts, &pb.HostState{Host: &pb.Host{Name: name}, Up: name != m.down})
	}
	return hosts, m.err
}

// fakeStore is the far end of a storeLink.
type fakeStore struct {
	link   *storeLink
	answer func(*wire.Request) wire.Reply
}

func (s fakeStore) Close() {}

func (s fakeStore) Send(gen uint64, qs []*wire.Request) {
	s.link.Replies(gen, []*wire.Reply{new(s.answer(qs[0]))})
}

// probe returns a probe in its fifth epoch, and its link to a store.
func (f *fakeCluster) probe(answer func(*wire.Request) wire.Reply) (*probe, *storeLink) {
	s := &storeLink{epoch: 5, over: f.ctx, news: make(chan *wire.Reply, 1)}
	s.link = fakeStore{s, answer}
	stores := [][]byte{s.store[:]}
	return &probe{r: f.rig, v: &pb.Volume{}, chunks: []*pb.Chunk{{Id: 1, Stores: stores}, {Id: 2, Stores: stores}}}, s
}
