package storm

import (
	"bytes"
	"context"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chaos/storm/report"
	"github.com/cairnstore/cairn/chaos/storm/scenario"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// A control feeds a violation to one check, which must fail the run.
type control struct {
	guarantee string
	checker   string // the function that finds the violation
	says      string
	scenario  string
	run       func(*fakeCluster) error
}

// idleAttack runs the loads without a fault until one of them fails.
func (f *fakeCluster) idleAttack() error {
	sc, err := scenario.Parse("x", "at 59m kill host-1")
	f.must(err)
	f.sc.Script = sc.Script
	return f.attack(f.ctx, time.Minute)
}

// verdict runs the checks that end a round.
func (f *fakeCluster) verdict() error {
	_, err := f.judge(f.ctx, nil)
	return err
}

// ofLoad attributes an error as the round does for a load.
func ofLoad(kind string, err error) error { return violates(sideLoads[kind].guarantee, err) }

// onDisk is a replica that holds some cold blocks, and zeros elsewhere.
func onDisk(cold []byte) replicaReader {
	return func(base, blocks uint64) ([]byte, []bool, error) {
		content := make([]byte, blocks*check.BlockBytes)
		if base == coldBase {
			copy(content, cold)
		}
		return content, slices.Repeat([]bool{true}, int(blocks)), nil
	}
}

var blockControls = []control{
	{"P1", "linearizable", "not linearizable", "", func(f *fakeCluster) error {
		f.must(f.writeCold(f.ctx))
		f.setBug(answers("v", status.OK))
		f.work()
		return f.verdict()
	}},
	{"P2", "resume", "or a value written later", "", func(f *fakeCluster) error {
		f.work()
		f.must(os.Remove(filepath.Join(f.dir, "v.disk")))
		return f.clients.resume(f.ctx)
	}},
	{"P2", "judgeCold", "flushed data was lost", "", func(f *fakeCluster) error {
		f.setBug(answers("v", status.OK))
		f.must(f.writeCold(f.ctx))
		return f.verdict()
	}},
	{"P2", "judgeCopy", "flushed data was lost", "", func(f *fakeCluster) error {
		return f.judgeCopy(f.ctx, &pb.Volume{}, "host-2", onDisk(nil))
	}},
	{"P2", "judgeCopy", "or a value written later", "", func(f *fakeCluster) error {
		f.work()
		return f.judgeCopy(f.ctx, &pb.Volume{}, "host-2", onDisk(coldContent(1)))
	}},
	{"P3", "start", "data that was never written", "", func(f *fakeCluster) error {
		f.setBug(func(e export, op *volume.Op) status.Kind {
			if op.Kind == volume.OpWrite {
				op.Data[0]++
			}
			return e.perform(op)
		})
		return f.idleAttack()
	}},
	{"P4", "linger", "after it had lost the volume", "", func(f *fakeCluster) error {
		f.setBug(func(e export, op *volume.Op) status.Kind {
			f.rig.where.at.Store(&place{uri: "elsewhere"})
			return e.perform(op)
		})
		return f.rig.linger(f.ctx)
	}},
	{"P5", "alike", "replicas differ", "", func(f *fakeCluster) error {
		f.must(f.writeCold(f.ctx))
		f.work()
		f.setBug(func(e export, op *volume.Op) status.Kind {
			if e.host == "host-1" && op.Off < coldBase {
				e.name = "outdated"
			}
			return e.perform(op)
		})
		return f.verdict()
	}},
	{"P5", "heal", "did not recover", "", func(f *fakeCluster) error {
		f.replicasOn("host-2", "joining")
		return f.within(time.Second, f.rig.heal)
	}},
	{"P5", "heal", "all metadata nodes work", "", func(f *fakeCluster) error {
		f.rig.metasMayFail = true
		f.answer("meta ls", `echo '[{"state":"leader"},{"state":"down"}]'`)
		return f.within(time.Second, f.rig.heal)
	}},
	{"P5", "awaitService", "is served again", "", func(f *fakeCluster) error {
		f.replicasOn("host-2", "joining")
		return f.within(time.Second, f.rig.awaitService)
	}},
	{"P5", "judge", "cannot move the volume", "", func(f *fakeCluster) error {
		f.answer("volume attach", "exit 1")
		return f.within(time.Second, func(ctx context.Context) error { _, err := f.judge(ctx, nil); return err })
	}},
	{"P5", "judgeCopies", "did not come back", "", func(f *fakeCluster) error {
		f.meta.err = status.Timeout
		return f.judgeCopies(f.ctx)
	}},
	{"P6", "verify", "1 corrupt block", "", func(f *fakeCluster) error {
		f.answer("store verify", "echo 1 corrupt block >&2; exit 1")
		return f.within(time.Second, f.rig.verify)
	}},
	{"P7", "start", "failed", "", func(f *fakeCluster) error {
		f.setBug(answers("v", status.IO))
		return f.idleAttack()
	}},
	{"P10", "secret", "the same ending", "volume 128M 2 encrypted", func(f *fakeCluster) error { // the cluster has ignored --encrypt
		return f.judgeCopy(f.ctx, &pb.Volume{}, "host-2", onDisk(coldContent(1)))
	}},
}

var volumeControls = []control{
	{"P1", "one", "not linearizable", "load snapshots", func(f *fakeCluster) error { // the snapshot is empty
		f.work()
		f.must(f.snaps.one(f.ctx, "s", rand.New(rand.NewPCG(1, 1))))
		return linearizable(f.ctx, f.clients.load.History())
	}},
	{"P1", "clone", "clone clone-s", "load snapshots", func(f *fakeCluster) error {
		f.setBug(answers("clone", status.OK))
		return ofLoad("snapshots", f.snaps.one(f.ctx, "s", rand.New(rand.NewPCG(1, 1))))
	}},
	{"P1", "compare", "after a shrink", "load lifecycle", func(f *fakeCluster) error {
		f.setBug(answers("life", status.OK))
		return f.idleAttack()
	}},
	{"P1", "undelete", "can still be undeleted", "load lifecycle", func(f *fakeCluster) error {
		l := f.newLife(f.ctx, nil, "life")
		l.undelete("life@first", nil)
		return ofLoad("lifecycle", l.err)
	}},
	{"P1", "one", "verify: bad", "load fio", func(f *fakeCluster) error {
		testenv.Programs(f.t, "fio")
		f.setBug(answers("fio", status.OK))
		f.fio.rate = 100_000
		err := f.fio.one(f.ctx, nbd.UnixURI("fio", f.rig.socket("host-1")), 1)
		if left, _ := filepath.Glob("*.state"); len(left) > 0 { // the pattern is valid
			f.t.Errorf("fio has left %s in the current directory", left)
		}
		return ofLoad("fio", err)
	}},
	{"P7", "pour", "neither succeeded nor were refused", "load fill", func(f *fakeCluster) error {
		f.setBug(answers("fill", status.IO))
		return f.idleAttack()
	}},
	{"P8", "asking", "rejected as already done", "load metadata", func(f *fakeCluster) error {
		f.answer("volume create", "echo it exists >&2; exit 1")
		return f.idleAttack()
	}},
	{"P8", "end", "listed 2 times", "load metadata", func(f *fakeCluster) error {
		f.answer("volume ls", `echo '[{"name":"tagged-1-0"},{"name":"tagged-1-0"}]'`)
		return ofLoad("metadata", f.command.end(f.ctx))
	}},
	{"P8", "end", "not linearizable", "load metadata", func(f *fakeCluster) error { // no tag is ever stored
		f.answer("volume ls", `echo '[{"name":"tagged-1-0"},{"name":"tagged-1-1"},{"name":"tagged-1-2"}]'`)
		rng := rand.New(rand.NewPCG(1, 1))
		for n := 1; check.Linearizable(f.ctx, f.command.history) == nil; n++ {
			f.must(f.command.one(f.ctx, 0, n, rng))
		}
		return ofLoad("metadata", f.command.end(f.ctx))
	}},
}

var protocolControls = []control{
	{"P8", "epoch", "did not get its original result", "load protocol", func(f *fakeCluster) error {
		f.meta.err = status.Expired
		return f.idleAttack()
	}},
	{"P4", "attach", "accepted a command of epoch 1", "load protocol", (*fakeCluster).idleAttack},
	{"P4", "recall", "back at epoch 3", "load protocol", func(f *fakeCluster) error {
		b, s := f.probe(func(*wire.Request) wire.Reply { return wire.Reply{Epoch: 3} })
		b.sealed = 4
		return b.recall(f.ctx, s)
	}},
	{"P2", "recall", "the block is missing", "load protocol", func(f *fakeCluster) error {
		b, s := f.probe(func(*wire.Request) wire.Reply { return wire.Reply{Data: blockOf("")} })
		b.merged = 9
		return b.recall(f.ctx, s)
	}},
	{"P5", "recall", "holds chunk 7 again", "load protocol", func(f *fakeCluster) error {
		b, s := f.probe(func(*wire.Request) wire.Reply { return wire.Reply{Entries: []wire.Entry{{}}} })
		b.cuts = []ids.ChunkID{7}
		return b.recall(f.ctx, s)
	}},
	{"P1", "merge", "while it is being merged", "load protocol", func(f *fakeCluster) error {
		b, s := f.probe(func(*wire.Request) wire.Reply { return wire.Reply{} })
		return b.merge(s)
	}},
	{"P1", "merge", "has dropped layer", "load protocol", func(f *fakeCluster) error {
		merged := false
		b, s := f.probe(func(q *wire.Request) (r wire.Reply) {
			if merged = merged || q.Kind == wire.Merge; q.Kind == wire.Read && !merged {
				r.Status = status.Invalid
			}
			return r
		})
		return b.merge(s)
	}},
}

// vmOn returns a fleet whose VM "a", like the guest, is assigned to a host.
func (f *fakeCluster) vmOn(host string) *fleet {
	vm := &pb.VM{Host: host, Desired: "running"}
	f.meta.vms = map[string]*pb.VM{"a": vm, vmName: vm}
	return &fleet{commands: newCommands(f.rig, 1), names: []string{"a"}, rng: rand.New(rand.NewPCG(1, 1))}
}

// guestSays is a control in which a guest that has acknowledged 9 transactions prints something.
func guestSays(checker string, judge func(*teller, guest.Output) error, out guest.Output, says string) control {
	return control{"P2", checker, says, "load guest", func(f *fakeCluster) error {
		f.teller.acked.Store(9)
		return ofLoad("guest", judge(f.teller, out))
	}}
}

var vmControls = []control{
	{"P9", "anomalies", "host-2 is up and runs a", "load vms", func(f *fakeCluster) error {
		f.runVM("a", "host-2")
		return f.within(2*strayMost, f.vmOn("host-1").watch)
	}},
	{"P7", "anomalies", "has not been started elsewhere", "load vms", func(f *fakeCluster) error {
		f.meta.down = "host-1"
		return f.within(2*strandedMost, f.vmOn("host-1").watch)
	}},
	{"P7", "work", "has capacity for one VM", "load vms", func(f *fakeCluster) (err error) {
		vms := f.vmOn("host-1")
		both := &pb.VM{Host: "host-2", Queue: &pb.VMQueue{NextHost: "host-2"}}
		vms.names, f.meta.vms["b"], f.meta.vms["c"] = []string{"a", "b", "c"}, both, both
		for try := 0; err == nil && try < 20; try++ {
			err = vms.work(f.ctx)
		}
		return ofLoad("vms", err)
	}},
	{"P9", "anomalies", "host-2 is up and runs teller", "load guest", func(f *fakeCluster) error {
		f.vmOn("host-1")
		f.runVM(vmName, "host-2")
		return f.within(2*strayMost, func(ctx context.Context) error { return sideLoads["guest"].run(f.play, ctx) })
	}},
	{"P9", "alone", "it runs on [host-1 host-2]", "load guest", func(f *fakeCluster) error {
		f.runVM(vmName, "host-1")
		f.runVM(vmName, "host-2")
		return f.within(time.Second, f.teller.alone)
	}},
	guestSays("judgeProgress", (*teller).judgeProgress, guest.Output{Text: "10\nI/O error, dev vda"}, "saw errors"),
	guestSays("judgeProgress", (*teller).judgeProgress, guest.Output{Text: "8"}, "now has only 8"),
	guestSays("judgeBoot", (*teller).judgeBoot, guest.Output{Text: "Inode 12 has illegal blocks", Status: 7}, "cannot be reopened"),
	guestSays("judgeBoot", (*teller).judgeBoot, guest.Output{Text: "ok 9 ok 8"}, "on xfs is ok at transaction 8"),
	guestSays("judgeBoot", (*teller).judgeBoot, guest.Output{Text: "malformed 9 ok 9"}, "on ext4 is malformed"),
}

// program runs the scenario's program once, and its check.
func (f *fakeCluster) program() error {
	f.must(f.startWorkload(f.ctx))
	return f.own.finish(f.t.Context())
}

var programControls = []control{
	{ownGuarantee, "exec", "`load exec` failed", "load exec false", (*fakeCluster).program},
	{ownGuarantee, "exec", "`verify exec` failed", "load exec true; verify exec false", (*fakeCluster).program},
	{ownGuarantee, "hung", "the program hangs", "load exec tail -f /dev/null", func(f *fakeCluster) error {
		f.sc.Patience = time.Millisecond
		return f.program()
	}},
	{"P5", "attach", "the program's volume is attached", "load exec true", func(f *fakeCluster) error {
		f.answer("volume attach", "exit 1")
		return f.within(time.Second, f.startWorkload)
	}},
}

func controls() []control {
	all := slices.Concat(blockControls, volumeControls, protocolControls, vmControls, programControls)
	for _, s := range signs {
		all = append(all, control{s.guarantee, "judge", s.means, "", func(f *fakeCluster) error {
			f.must(os.Mkdir(filepath.Join(f.dir, "log"), 0o700))
			f.write("log/host-1.log", "")
			before := f.rig.logsNow()
			f.write("log/host-1.log", s.text)
			return before.judge([]report.Event{{Do: "flip", Note: "the host is down"}})
		}})
	}
	return all
}

// Each violation fails its guarantee and the run, although earlier rounds have kept every guarantee.
func TestControlsFailTheReport(t *testing.T) {
	for _, c := range controls() {
		t.Run(c.guarantee+" "+c.checker, func(t *testing.T) {
			t.Parallel()
			f := newFakeCluster(t, c.scenario)
			for _, g := range f.rep.Guarantees {
				g.Tested = 1
			}
			err := c.run(f)
			if err == nil {
				t.Fatal("the check has passed")
			}
			f.blame(f.x, err, nil)
			f.rep.Judge()
			g := f.rep.Guarantee(c.guarantee)
			if g.Verdict != report.Failed || !strings.Contains(g.Broken, c.says) || f.rep.Verdict != report.Failed || strings.Contains(f.rep.Coverage(), g.Name()) {
				t.Fatalf("%s is %s, want a violation with %q: %v", g.Name(), g.Verdict, c.says, err)
			}
			if unit, err := f.rep.JUnit(); err != nil || bytes.Count(unit, []byte("<failure")) < 2 {
				t.Errorf("%v: %s", err, unit)
			}
		})
	}
}

// Every guarantee, every load, and every place in the source that reports a violation has a control.
func TestEveryCheckHasAControl(t *testing.T) {
	have := map[string]int{}
	for _, c := range controls() {
		sc, err := scenario.Parse("x", strings.ReplaceAll(c.scenario, ";", "\n"))
		if err != nil {
			t.Fatal(err)
		}
		have["the guarantee "+c.guarantee]++
		have["the load "+sc.Loads[0].Kind]++
		have[c.checker+" with "+c.guarantee]++
	}
	need := violationsInSource(t)
	for _, g := range newFakeCluster(t, "load exec true").rep.Guarantees {
		need["the guarantee "+g.ID] = 1
	}
	for _, l := range scenario.Loads {
		need["the load "+l[0]] = 1
	}
	for what, n := range need {
		if have[what] < n {
			t.Errorf("%s has %d controls, and needs %d: add one to controls_test.go", what, have[what], n)
		}
	}
}

// violationsInSource counts the literals of the type broken that have a fixed guarantee, by "FUNCTION with GUARANTEE".
func violationsInSource(t *testing.T) map[string]int {
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	found, function := map[string]int{}, ""
	for _, name := range slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") }) {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for node := range ast.Preorder(file) {
			if decl, ok := node.(*ast.FuncDecl); ok {
				function = decl.Name.Name
			}
			if lit, ok := node.(*ast.CompositeLit); ok && lit.Type != nil && types.ExprString(lit.Type) == "broken" {
				switch id := types.ExprString(lit.Elts[0]); {
				case id == "ownGuarantee":
					found[function+" with "+ownGuarantee]++
				case id[0] == '"':
					found[function+" with "+strings.Trim(id, `"`)]++
				}
			}
		}
	}
	if len(found) == 0 {
		t.Fatal("the source reports no violation")
	}
	return found
}
