package store

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chunk/blockcache"
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// ioSites lists the places in this package that do fallible I/O: where an operation gets its Done,
// and where a call waits for the disk. It parses the source, so that new places are not missed.
func ioSites(t *testing.T) []string {
	t.Helper()
	names, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	var out []string
	fset := token.NewFileSet()
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		src, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		f, err := parser.ParseFile(fset, name, src, 0)
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range f.Decls {
			fn, ok := d.(*ast.FuncDecl)
			if !ok || name == "offline_copy.go" && fn.Name.Name == "Submit" { // a disk wrapper, whose callers are the sites
				continue
			}
			ast.Inspect(fn, func(n ast.Node) bool {
				switch n := n.(type) {
				case *ast.KeyValueExpr:
					if k, ok := n.Key.(*ast.Ident); ok && k.Name == "Done" {
						out = append(out, doneSite(fn, n.Value))
					}
				case *ast.AssignStmt:
					if s, ok := n.Lhs[0].(*ast.SelectorExpr); ok && s.Sel.Name == "Done" {
						out = append(out, doneSite(fn, n.Rhs[0]))
					}
				case *ast.CallExpr:
					if site := callSite(fset, n); site != "" {
						out = append(out, site)
					}
				}
				return true
			})
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

func doneSite(fn *ast.FuncDecl, v ast.Expr) string {
	if s, ok := v.(*ast.SelectorExpr); ok {
		return s.Sel.Name
	}
	return fn.Name.Name
}

// callSite names a call that waits for the disk.
func callSite(fset *token.FileSet, call *ast.CallExpr) string {
	sel, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return ""
	}
	p := fset.Position(call.Pos())
	at := fmt.Sprintf("%s:%d", filepath.Base(p.Filename), p.Line)
	if x, ok := sel.X.(*ast.Ident); ok && x.Name == "disk" && slices.Contains([]string{"ReadAt", "WriteAt", "SyncAll", "AllocateAt"}, sel.Sel.Name) {
		return at
	}
	return ""
}

var closure = regexp.MustCompile(`(\.func\d+|-fm|-range\d+)+(\.\d+)*$`)

// siteOf names the place where an operation was created, as ioSites does.
func siteOf(op *disk.Op) string {
	name := closure.ReplaceAllString(runtime.FuncForPC(reflect.ValueOf(op.Done).Pointer()).Name(), "")
	if strings.Contains(name, "chunk/store.") {
		return name[strings.LastIndex(name, ".")+1:]
	}
	pcs := make([]uintptr, 30)
	frames := runtime.CallersFrames(pcs[:runtime.Callers(2, pcs)])
	for {
		f, more := frames.Next()
		if strings.Contains(f.Function, "chunk/store.") && !strings.HasSuffix(f.File, "_test.go") {
			return fmt.Sprintf("%s:%d", filepath.Base(f.File), f.Line)
		}
		if !more {
			return "?"
		}
	}
}

// tracer is a disk that records where its calls come from, and fails one of them.
type tracer struct {
	*disk.Mem
	n      int      // calls so far
	sites  []string // one per call
	fail   int      // number of the call to fail; 0 for none
	failed string   // the failed call's site
	kind   disk.Kind
	off    int64    // offset of a failed read, which keeps failing
	also   []string // the sites of those repeated failures
	after  int      // writes and syncs submitted since
	hidden bool     // ReadNow is disabled
	grown  bool     // the disk has its full size
}

func (d *tracer) Size() int64 {
	if d.grown {
		return d.Mem.Size()
	}
	return testSize
}

func (d *tracer) count(op *disk.Op) bool {
	d.n++
	if d.fail == 0 {
		d.sites = append(d.sites, siteOf(op))
	}
	if d.failed != "" && (op.Kind == disk.Write || op.Kind == disk.Sync) {
		d.after++
	}
	if d.n != d.fail {
		return false
	}
	d.failed = siteOf(op)
	return true
}

func (d *tracer) Submit(op *disk.Op) {
	again := d.kind == disk.Read && d.failed != "" && op.Kind == disk.Read && d.off >= op.Off && d.off < op.Off+int64(len(op.Bufs[0]))
	if again {
		d.also = append(d.also, siteOf(op))
	}
	if d.count(op) || again {
		d.kind, d.off = op.Kind, op.Off
		op.Done(status.Errorf(status.IO, "made to fail: %w", syscall.EIO))
		return
	}
	d.Mem.Submit(op)
}

func (d *tracer) ReadNow(b []byte, off int64) bool { return !d.hidden && d.Mem.ReadNow(b, off) }

// wholeLife formats a store on d, opens it, sends requests, kills it, reopens it, sends more and
// closes it. It returns the possible states of the disk, and the error of any step that is not a
// request.
func wholeLife(t *testing.T, d *tracer, seed uint64) (p *player, models []model, err error) {
	p = newPlayer(t, seed, nil)
	models = []model{{}}
	if err := Make(d, Format{ID: testID, Incarnation: 1, SegmentBytes: testSeg}); err != nil {
		return p, models, err
	}
	if seed == 0 {
		if err := setFormat(d.Mem, 3); err != nil {
			return p, models, err
		}
	}
	for opening := range 2 {
		s, err := Open(Config{Disk: d, BootID: testBoot, Migrate: true, IndexBytes: 1000, CheckpointBytes: 1<<20 + int64(min(seed, 1))<<(40*(1-opening)), Run: uint64(opening) + 1})
		if err != nil {
			return p, models, err
		}
		if seed == 0 && opening == 1 {
			s.ExcludeOldReleases()
		}
		if p.s = s; opening > 0 && d.failed != "" {
			return p, models, nil
		}
		if err := s.Confirm(); d.failed != "" {
			return p, models, nil
		} else if err != nil {
			return p, models, err
		}
		models = p.cutRun(150)
		if d.failed != "" {
			return p, models, nil
		}
		d.hidden = !d.hidden
	}
	for b := ids.Block(0); b < 6*pageBlocks; b += 64 { // of another chunk, to be dropped
		q := put(9, b, 64, ids.MakeVersion(p.epoch, 1), 1)
		if q.Epoch = p.epoch; askStepping(t, p.s, &p.now, q).Status != status.OK {
			return p, models, nil
		}
	}
	merged := put(1, 0, 20, ids.MakeVersion(p.epoch, 1), 1) // of another volume, in a layer to be merged
	merged.Volume = 2
	for i := range merged.Sums {
		merged.Sums[i] = wire.BlockSum(2, 1, 0, ids.Block(i), merged.Version, merged.Data[i*blockBytes:(i+1)*blockBytes])
	}
	layers := layersOf(1, [2]ids.LayerID{0, 1}, [2]ids.LayerID{1})
	layers.Volume = 2
	for _, q := range []wire.Request{merged, layers, {Kind: wire.Merge, Volume: 2, Chunk: 1}, {Kind: wire.Flush, Volume: 1}, {Kind: wire.Drop, Volume: 1, Chunk: 9}} {
		if q.Epoch = p.epoch; askStepping(t, p.s, &p.now, q).Status != status.OK {
			return p, models, nil
		}
	}
	d.Mem.Flip(100, 1) // damage one superblock, which a scrub rewrites
	if err := p.s.StartScrub(0, 1<<30); err != nil {
		t.Fatal(err)
	}
	steps(p.s, 30)
	p.s.CheckDisk(0)
	p.s.CheckDisk(DiskCheckInterval)
	if err := p.s.Close(); err != nil {
		return p, []model{p.m}, err
	}
	d.grown = true
	if seed == 1 {
		d.Mem.Flip(blockBytes+100, 1)
	}
	_, _, err = Grow(d)
	return p, []model{p.m}, err
}

// failedLabelCalls fails the read of a label, and the read and write of a cluster ID. It returns
// their sites.
func failedLabelCalls(t *testing.T) []string {
	d := &tracer{Mem: formatMem(t), fail: 1}
	d.Flip(blockBytes, 1) // the other superblock
	if _, err := ReadLabel(d); status.Of(err) != status.IO {
		t.Fatalf("a label that cannot be read: %v", err)
	}
	sites := []string{d.failed}
	for call, want := range []status.Kind{status.OK, status.IO} { // an unreadable ID is rewritten
		d := &tracer{Mem: formatMem(t)}
		s := open(t, d, testBoot)
		d.fail = d.n + 1 + call
		if err := s.SetClusterUUID("uuid"); status.Of(err) != want {
			t.Fatalf("%s failed, and setting the cluster id ends with %v", d.failed, err)
		}
		sites = append(sites, d.failed)
	}
	return sites
}

// failedGrowthCalls fails each call of an online growth, and returns their sites. After a power loss
// the store has its data, and the growth can be repeated.
func failedGrowthCalls(t *testing.T) (sites []string) {
	for call := 1; ; call++ {
		d := &tracer{Mem: disk.NewMem(testSize + 2*testSeg)}
		if err := Make(d, Format{ID: testID, Incarnation: 1, SegmentBytes: testSeg}); err != nil {
			t.Fatal(err)
		}
		s := open(t, d, testBoot)
		mustOK(t, ask(s, put(1, 0, 1, ids.MakeVersion(1, 1), 1)))
		mustOK(t, ask(s, wire.Request{Kind: wire.Flush, Volume: 1, Epoch: 1}))
		d.grown, d.fail = true, d.n+call
		before, _, err := s.Grow(t.Context().Err)
		if d.failed == "" {
			return sites
		}
		if err == nil && (d.kind == disk.Write || d.kind == disk.Sync) {
			t.Fatalf("%s failed, and the growth succeeded", d.failed)
		}
		s = open(t, d.Crash(1, 0), "next boot")
		holds(t, s, []uint64{1})
		if _, after, err := s.Grow(t.Context().Err); err != nil || after != before+2*testSeg {
			t.Fatalf("after %s failed, the store grows from %d to %d bytes: %v", d.failed, before, after, err)
		}
		sites = append(sites, d.failed)
	}
}

// failedSpan fails a disk read for several runs, and the sector of the first. It returns the site of that read.
func failedSpan(t *testing.T) string {
	d := &tracer{Mem: formatMem(t), hidden: true}
	cache, err := blockcache.New(0)
	if err != nil {
		t.Fatal(err)
	}
	s, err := Open(Config{Disk: d, BootID: testBoot, Cache: cache})
	if err != nil {
		t.Fatal(err)
	}
	for i, b := range []ids.Block{1, 0} {
		mustOK(t, ask(s, put(1, b, 1, ids.Version(1+i), 1)))
	}
	d.fail = d.n + 1
	if r := ask(s, wire.Request{Kind: wire.Read, Volume: 1, Chunk: 1, Count: 2}); r.Status != status.Corrupt {
		t.Fatalf("%s failed, and the read ends with %v", d.failed, r.Status)
	}
	return d.failed
}

// writeWithoutSteps is play without compaction and checkpoints.
func (p *player) writeWithoutSteps(n int) {
	for range n {
		q, after := p.next()
		mustOK(p.t, ask(p.s, q))
		p.m = after
	}
}

// failedRebuildCalls fails calls of an Open that rebuilds the index in several runs, and returns their
// sites. The next Open finds all data.
func failedRebuildCalls(t *testing.T) (sites []string) {
	m := formatMem(t)
	p := newPlayer(t, 1, open(t, m, testBoot))
	p.writeWithoutSteps(12)
	rebuild := func(call int) (*tracer, error) {
		d := &tracer{Mem: m.Crash(1, 100), fail: call}
		_, err := Open(Config{Disk: d, BootID: testBoot, IndexBytes: 200})
		return d, err
	}
	plan, err := rebuild(0)
	if err != nil {
		t.Fatal(err)
	}
	for _, call := range chosen(plan.sites) {
		d, err := rebuild(call)
		if d.kind == disk.Read { // the sector stays bad, which afterFailure covers
			continue
		}
		if status.Of(err) != status.IO {
			t.Fatalf("%s failed, and the rebuild ends with %v", d.failed, err)
		}
		verify(t, open(t, d.Crash(1, 50), "boot-2"), p.m, p.epoch, "after "+d.failed+" failed")
		sites = append(sites, d.failed)
	}
	return sites
}

// Every I/O site fails several times. A failed write, sync, allocation or discard stops the store
// permanently: it writes, syncs and acknowledges nothing more. Flushed data survives any failure.
func TestEveryIOFailureIsHandled(t *testing.T) {
	failed := map[string]int{}
	for _, seed := range []uint64{0, 1, 2, 3 | compressingSeed} {
		plan := &tracer{Mem: disk.NewMem(testSize + 2*testSeg)}
		if _, _, err := wholeLife(t, plan, seed); err != nil {
			t.Fatal(err)
		}
		for _, n := range chosen(plan.sites) {
			d := &tracer{Mem: disk.NewMem(testSize + 2*testSeg), fail: n}
			p, models, err := wholeLife(t, d, seed)
			if d.failed == "" {
				t.Fatalf("seed %d: call %d of %d was not made again", seed, n, plan.n)
			}
			failed[d.failed]++
			for _, s := range d.also {
				failed[s]++
			}
			afterFailure(t, d, p, models, err)
		}
	}
	for n := 1; n < 4; n++ { // Inspect reports what it could not read
		d := &tracer{Mem: formatMem(t), fail: n}
		if rep, err := Inspect(d, nil); err == nil && len(rep.Damage) == 0 {
			t.Fatalf("call %d of an inspection (%s) failed and nobody was told", n, d.failed)
		}
		failed[d.failed]++
	}
	failed[failedPeek(t)]++
	failed[failedSpan(t)]++
	for _, site := range slices.Concat(failedLabelCalls(t), failedGrowthCalls(t), failedRebuildCalls(t)) {
		failed[site]++
	}
	all := ioSites(t)
	var missing []string
	for _, s := range all {
		if failed[s] == 0 {
			missing = append(missing, s)
		}
		t.Logf("%-16s failed %d times", s, failed[s])
	}
	t.Logf("I/O calls of the store: %d of %d have failed", len(all)-len(missing), len(all))
	if len(missing) > 0 {
		t.Fatalf("never failed: %v: let wholeLife come by there", missing)
	}
}

// chosen picks some calls of every site: the first few, the last, and some in between.
func chosen(sites []string) []int {
	by := map[string][]int{}
	for i, s := range sites {
		by[s] = append(by[s], i+1)
	}
	var out []int
	for _, ns := range by {
		for _, i := range []int{0, 1, len(ns) / 3, len(ns) / 2, len(ns) * 3 / 4, len(ns) - 1} {
			if i < len(ns) {
				out = append(out, ns[i])
			}
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// afterFailure checks that the store has stopped and that the disk is in a permitted state.
func afterFailure(t *testing.T, d *tracer, p *player, models []model, err error) {
	t.Helper()
	what := fmt.Sprintf("seed %d, call %d (%s) failed", p.seed, d.fail, d.failed)
	stops := d.kind != disk.Read
	onTheWay := 0
	if d.kind == disk.Allocate || d.kind == disk.Discard || d.failed == "rewroteSuper" || d.failed == "wroteArea" {
		onTheWay = 1 // submitted together with other operations
	}
	if stops && d.after > onTheWay {
		t.Fatalf("%s: %d writes and syncs followed", what, d.after)
	}
	if s := p.s; s != nil && stops && err == nil {
		if r := ask(s, wire.Request{Kind: wire.Flush, Volume: 1, Epoch: p.epoch}); r.Status == status.OK {
			t.Fatalf("%s: a flush is answered OK", what)
		}
		if !strings.HasPrefix(s.Usage().State, "failed") {
			t.Fatalf("%s: the store is %q", what, s.Usage().State)
		}
		if s.Close() == nil {
			t.Fatalf("%s: it closes as if nothing were wrong", what)
		}
	}
	for _, keep := range []int{0, 100} {
		c := d.Mem.Crash(uint64(d.fail), keep)
		s, err := Open(Config{Disk: c, BootID: "boot-2", Migrate: true})
		if status.Of(err) == status.NotFound && p.s == nil {
			if err := Make(c, Format{ID: testID, Incarnation: 1, SegmentBytes: testSeg}); err != nil {
				t.Fatalf("%s: it cannot be formatted again: %v", what, err)
			}
			continue
		}
		if err != nil {
			t.Fatalf("%s: %v", what, err)
		}
		q := *p
		if q.s = s; s.Incarnation() > 1 { // Open could not read something, and reported it
			readsRightOrSays(t, &q, s, what)
			continue
		}
		q.recovered(models, what)
	}
}

// failedPeek reads a block with Peek, and then again with its last call failing. It returns that
// call's site.
func failedPeek(t *testing.T) string {
	t.Helper()
	m := formatMem(t)
	s, w := open(t, m, testBoot), put(9, 0, 1, ids.MakeVersion(1, 1), 7)
	mustOK(t, ask(s, w))
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	reads := []*wire.Request{{Volume: 1, Chunk: 9, Count: 1, Into: make([]byte, blockBytes)}}
	plan := &tracer{Mem: m}
	if err := Peek(plan, reads); err != nil || string(reads[0].Into) != string(blockOf(7)) {
		t.Fatalf("a block that was written is not found: %v", err)
	}
	d := &tracer{Mem: m, fail: plan.n}
	if Peek(d, reads) == nil {
		t.Fatalf("a read (%s) failed and nobody was told", d.failed)
	}
	return d.failed
}
