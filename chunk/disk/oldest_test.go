package disk

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/cairnstore/cairn/internal/loop"
)

// stuckSync is a kernel whose syncs wait for the test.
type stuckSync struct {
	linux
	entered, resume chan struct{}
}

func (k *stuckSync) fdatasync(int) error {
	k.entered <- struct{}{}
	<-k.resume
	return nil
}

// The age is that of the operation in the kernel. Neither other operations nor a queue change it.
func TestOldestFollowsAHungOperation(t *testing.T) {
	k := &stuckSync{entered: make(chan struct{}, 2), resume: make(chan struct{})}
	d, err := create(k, filepath.Join(t.TempDir(), "disk"), 1<<20)
	must(t, err)
	results := make(chan error, 2)
	for range 2 {
		d.Submit(&Op{Kind: Sync, Done: func(err error) { results <- err }})
	}
	<-k.entered
	entered := now()
	must(t, WriteAt(d, []byte{1}, 0), ReadAt(d, []byte{0}, 0))
	if least, got := now()-entered, d.Oldest(); got < least {
		t.Errorf("the oldest operation has taken %v, but a sync has hung for %v", got, least)
	}
	resumed := now()
	k.resume <- struct{}{}
	<-k.entered
	if got, most := d.Oldest(), now()-resumed; got > most {
		t.Errorf("the oldest operation has taken %v, but the second sync left the queue %v ago", got, most)
	}
	close(k.resume)
	must(t, <-results, <-results)
	if got := d.Oldest(); got != 0 {
		t.Errorf("an idle disk has an operation of %v", got)
	}
	must(t, d.Close())
}

// An operation on a loop counts from its submission, and no longer once its Done runs.
func TestOldestCountsOperationsOnALoop(t *testing.T) {
	d, err := Create(filepath.Join(t.TempDir(), "disk"), 1<<20)
	l, lerr := loop.For("")
	must(t, err, lerr)
	d.async.possible = true
	inDone, begun := make(chan time.Duration, 1), 0
	l.NewTask().Run(func() {
		d.Submit(&Op{Kind: Sync, Done: func(error) { inDone <- d.Oldest() }})
		d.mu.Lock()
		defer d.mu.Unlock()
		begun = len(d.begun)
	})
	if got := <-inDone; begun != 1 || got != 0 {
		t.Errorf("%d operations were tracked, and the oldest had taken %v after the completion", begun, got)
	}
	must(t, d.Close())
}

func TestSyncTimeIsTheMeanSinceTheLastCall(t *testing.T) {
	d, err := Create(filepath.Join(t.TempDir(), "disk"), 1<<20)
	must(t, err)
	f := NewFaulty(d, Rules{{Kind: Sync, First: 1, Last: 1, Effect: Slow, Delay: 10 * time.Hour}}, 1)
	f.after = func(_ time.Duration, do func()) { do() }
	must(t, SyncAll(f), SyncAll(d), WriteAt(f, []byte{1}, 0))
	if first, second := d.SyncTime(), d.SyncTime(); first.Round(time.Hour) != 5*time.Hour || second != 0 {
		t.Errorf("a sync takes %v, and then %v", first, second)
	}
	d.syncs = syncTotals{count: 1, took: 3 * time.Second, written: 200e6}
	if got := d.SyncTime(); got != time.Second {
		t.Errorf("after much data, a sync takes %v", got)
	}
	must(t, f.Close())
}
