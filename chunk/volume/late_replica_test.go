package volume

import (
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/wire"
)

func TestLostFlushNeedsProof(t *testing.T) {
	e := &Engine{epoch: 2, layers: layers{top: 3, chain: []ids.LayerID{1}}}
	block := func(l ids.LayerID, counter uint64) []wire.Entry {
		return []wire.Entry{{Kind: wire.EntryData, Layer: l, Version: ids.MakeVersion(1, counter)}}
	}
	for name, x := range map[string]struct {
		joiner, source []wire.Entry
		lost           bool
	}{
		"older":         {block(3, 5), block(3, 4), true},
		"missing":       {block(3, 5), nil, true},
		"in a snapshot": {block(1, 5), nil, true},
		"unflushed":     {block(3, 6), block(3, 4), false},
		"overwritten":   {block(3, 5), block(3, 6), false},
		"half merged":   {block(3, 5), block(1, 5), false},
		"rolled back":   {block(2, 5), block(1, 4), false},
	} {
		if v := e.lostFlush(late{}, ids.MakeVersion(1, 5), x.joiner, x.source); (v > 0) != x.lost {
			t.Errorf("%s: lost version %v", name, v)
		}
	}
	for l, lost := range map[late]bool{
		{epoch: 2, resumedFrom: ids.MakeVersion(1, 4)}:                  true,
		{epoch: 2, resumedFrom: ids.MakeVersion(1, 5)}:                  false,
		{epoch: 1, resumedFrom: 1}:                                      false, // written since, and copied by an unfinished join
		{epoch: 2, resumedFrom: ids.MakeVersion(1, 4), discarded: true}: false,
	} {
		if v := e.lostFlush(l, ids.MakeVersion(1, 5), block(3, 5), block(3, 6)); (v > 0) != lost {
			t.Errorf("overwritten, with %+v: lost version %v", l, v)
		}
	}
}

func TestLastWritesCountAfterARecovery(t *testing.T) {
	sealed := &wire.Reply{Durable: ids.MakeVersion(2, 5), Version: ids.MakeVersion(2, 6)}
	for l, want := range map[late]ids.Version{
		{epoch: 4, resumedFrom: ids.MakeVersion(2, 5), recovered: true}: sealed.Version,
		{epoch: 4, resumedFrom: ids.MakeVersion(3, 1), recovered: true}: sealed.Durable, // epoch 3 has rolled them back
		{epoch: 4, resumedFrom: ids.MakeVersion(2, 5)}:                  sealed.Durable,
	} {
		if got := l.flushedUpTo(sealed); got != want {
			t.Errorf("%+v: flushed up to %v, want %v", l, got, want)
		}
	}
}

// Without any power cut, disks have silently dropped a flushed write. The joiner has diverged only if all
// its sources have.
func TestJoinKeepsFlushedWriteThatItsSourcesLack(t *testing.T) {
	for dropped, want := range map[int]string{1: "in-sync", 2: "diverged"} {
		w := filled(t, 1, 4)
		w.flush()
		w.until("announced", func() bool { return w.stores[2].durableVersion.Counter() >= 4 })
		w.fall(2)
		w.until("out", func() bool { return !w.vol.Members[2].InSync })
		for _, s := range w.stores[:dropped] {
			delete(s.blocks, w.key(3))
		}
		w.fall(2)
		w.until(want, func() bool { return w.e.Info().Replicas[2].State == want })
		if _, ok := w.stores[2].blocks[w.key(3)]; !ok {
			w.fail("the joiner's copy was removed")
		}
	}
}

// Each side has the key of its own writer, so neither header can read both.
func TestHeaderDiverged(t *testing.T) {
	who := []*replica{{inSync: true}, {late: late{epoch: 5, resumedFrom: ids.MakeVersion(2, 9), diverged: ids.MakeVersion(3, 9)}}}
	for epochs, want := range map[[2]ids.Epoch]bool{{5, 3}: true, {5, 2}: false, {2, 3}: false} {
		var lists []map[place]wire.Entry
		for _, epoch := range epochs {
			lists = append(lists, byPlace([]wire.Entry{{Kind: wire.EntryData, Version: ids.MakeVersion(epoch, 1)}}))
		}
		if headerDiverged(who, lists) != want {
			t.Errorf("headers of epochs %v: diverged: %v", epochs, !want)
		}
	}
}

// divergedJoiner returns a world whose third store is down, and has a flushed write that the others have dropped.
func divergedJoiner(t *testing.T) *world {
	w := filled(t, 1, 4)
	w.flush()
	w.until("announced", func() bool { return w.stores[2].durableVersion.Counter() >= 4 })
	w.fall(2)
	w.until("out", func() bool { return !w.vol.Members[2].InSync })
	for _, s := range w.stores[:2] {
		delete(s.blocks, w.key(3))
	}
	return w
}

// The world's metadata keeps no record of a divergence, like state version 8.
func TestDivergenceIsShownWithoutItsRecord(t *testing.T) {
	w := divergedJoiner(t)
	w.fall(2)
	w.until("diverged", func() bool { return w.e.Info().Replicas[2].State == "diverged" })
	if w.step(&Refresh{Volume: w.known()}); w.e.Info().Replicas[2].State != "diverged" {
		t.Errorf("after a refresh it is %s", w.e.Info().Replicas[2].State)
	}
}

func TestAcceptedLossResyncsWithoutItsRecord(t *testing.T) {
	for name, x := range map[string]struct {
		outUnixNs int64
		powerCut  uint32
		want      string
	}{
		"recovered without it":            {5, 0, "in-sync"},
		"left after the recovery":         {6, 0, "diverged"},
		"the loss that a power cut shows": {4, 99, "diverged"},
	} {
		w := divergedJoiner(t)
		w.vol.Members[2].OutUnixNs, w.vol.DataLoss, w.vol.UnflushedLostEpoch = x.outUnixNs, &pb.DataLoss{RecoveredUnixNs: 5}, x.powerCut
		w.serving()
		w.fall(2)
		var got string
		w.until("decided", func() bool { got = w.e.Info().Replicas[2].State; return got == "in-sync" || got == "diverged" })
		if got != x.want {
			t.Errorf("%s: it is %s", name, got)
		}
	}
}
