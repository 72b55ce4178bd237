package store

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
)

// option is one way to configure and drive a store.
type option struct {
	name   string
	seg    int64
	index  int64  // bytes of pages in memory; 0 keeps all
	ckpt   int64  // bytes of log between checkpoints
	steps  int    // background steps after each request
	reopen int    // requests between reopens; 0 for never
	rules  string // disk fault rules
	hidden bool   // ReadNow is disabled
	file   string // "", thin, reserved
	way    string // I/O mode: "" (automatic), direct, cached, or both in turn
}

// oneWay forces buffered or direct I/O.
type oneWay struct {
	disk.Disk
	way string
}

func (d oneWay) Submit(op *disk.Op) {
	op.Direct = d.way == "direct" || d.way == "both" && op.Off/blockBytes%3 == 0
	d.Disk.Submit(op)
}

// The same history gives the model's result under every setting of segment size, index memory,
// checkpoints, compaction, scrubs, reopens and the underlying disk.
func TestOneHistoryUnderAllSettings(t *testing.T) {
	options := []option{
		{name: "plain", seg: testSeg},
		{name: "large segments", seg: 4 * testSeg, steps: 1},
		{name: "much background work", seg: testSeg, steps: 8},
		{name: "a small index", seg: testSeg, index: 2 * pageBytes, ckpt: 1 << 40, steps: 1},
		{name: "many checkpoints", seg: testSeg, index: 3 * pageBytes, ckpt: 1 << 18, steps: 2, reopen: 37},
		{name: "opened again and again", seg: testSeg, steps: 1, reopen: 11},
		{name: "checkpoints and large segments", seg: 2 * testSeg, index: 64 * pageBytes, ckpt: 1 << 19, steps: 3, reopen: 29},
		{name: "no memory for the index", seg: testSeg, index: 1, ckpt: 1 << 18, steps: 2, reopen: 37},
		{name: "the index in memory", seg: 2 * testSeg, ckpt: 1 << 19, steps: 1, reopen: 13, rules: "discard lost"},
		{name: "a small index in a thin file", seg: testSeg, index: 2 * pageBytes, ckpt: 1 << 19, steps: 2, reopen: 40, file: "thin"},
		{name: "reads from the disk", seg: testSeg, steps: 2, hidden: true},
		{name: "no discards", seg: testSeg, steps: 4, reopen: 50, rules: "discard fails EOPNOTSUPP"},
		{name: "lost discards", seg: testSeg, steps: 4, reopen: 50, rules: "discard lost"},
		{name: "a thin file", seg: testSeg, steps: 2, reopen: 90, file: "thin"},
		{name: "around the page cache", seg: testSeg, steps: 2, reopen: 70, file: "reserved", way: "direct"},
		{name: "around the page cache and through it", seg: testSeg, steps: 2, reopen: 70, file: "thin", way: "both"},
		{name: "around the page cache, thin", seg: 2 * testSeg, index: 3 * pageBytes, ckpt: 1 << 19, steps: 2, reopen: 40, file: "thin", way: "direct"},
		{name: "through the page cache", seg: testSeg, steps: 2, reopen: 70, file: "thin", way: "cached"},
		{name: "a reserved file", seg: testSeg, steps: 2, reopen: 90, file: "reserved"},
	}
	for seed := range uint64(3) {
		for _, o := range options {
			t.Run(fmt.Sprintf("%s, seed %d", o.name, seed), func(t *testing.T) { o.run(t, seed) })
		}
	}
}

func (o *option) disk(t *testing.T) disk.Disk {
	size := logStart*blockBytes + 40*max(o.seg, testSeg)
	if o.file == "" {
		rules, err := disk.ParseRules(o.rules)
		if err != nil {
			t.Fatal(err)
		}
		var d disk.Disk = disk.NewFaulty(disk.NewMem(size), rules, 1)
		if o.hidden {
			d = struct{ disk.Disk }{d}
		}
		return d
	}
	f, err := disk.Create(filepath.Join(t.TempDir(), "store"), size)
	if err != nil {
		t.Fatal(err)
	}
	if o.file == "reserved" {
		if err := f.Reserve(); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() {
		if err := f.Close(); err != nil {
			t.Error(err)
		}
	})
	if o.way == "" {
		return f
	}
	if !f.HasDirect() {
		t.Fatal("the file system of the test's directory has no way around the page cache: set TMPDIR")
	}
	return oneWay{f, o.way}
}

func (o *option) run(t *testing.T, seed uint64) {
	d := o.disk(t)
	if err := Make(d, Format{ID: testID, Incarnation: 1, SegmentBytes: o.seg}); err != nil {
		t.Fatal(err)
	}
	cfg := Config{Disk: d, BootID: testBoot, IndexBytes: o.index, CheckpointBytes: o.ckpt}
	open := func() *Store {
		t.Helper()
		s, err := Open(cfg)
		if err != nil {
			t.Fatal(err)
		}
		if n := s.Usage().Note; n != "" {
			t.Fatal(n)
		}
		return s
	}
	p := newPlayer(t, seed, open())
	now := time.Duration(0)
	for i := range 300 {
		q, after := p.next()
		mustOK(t, ask(p.s, q))
		p.m = after
		for range o.steps {
			now += 300 * time.Millisecond
			p.s.Step(now)
		}
		if i%100 == 50 && o.steps > 0 {
			if err := p.s.StartScrub(0, 1<<30); err != nil {
				t.Fatal(err)
			}
		}
		if o.reopen > 0 && i%o.reopen == o.reopen-1 {
			if err := p.s.Close(); err != nil {
				t.Fatal(err)
			}
			p.s = open()
		}
	}
	verify(t, p.s, p.m, p.epoch, "the model's answer")
	p.checkQueries()
	if err := p.s.Close(); err != nil {
		t.Fatal(err)
	}
	p.s = open()
	verify(t, p.s, p.m, p.epoch, "the model's answer, opened again")
	if err := p.s.Close(); err != nil {
		t.Fatal(err)
	}
}
