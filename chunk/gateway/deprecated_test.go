package gateway

import (
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestDeprecatedCut(t *testing.T) {
	r, _ := mergingRig(t)
	if _, err := r.g.HoldCut(r.patience(), "v", maxHold); status.Of(err) != status.Conflict {
		t.Fatalf("without PrepareCut: %v", err)
	}
	before := r.volume()
	r.must(r.g.PrepareCut(r.patience(), "v"))
	want := Cut{Volume: ids.VolumeID(before.Id), Layer: ids.LayerID(before.Top), Size: before.SizeBytes}
	if c, err := r.g.HoldCut(r.patience(), "v", maxHold); err != nil || *c != want {
		t.Fatalf("got %+v, %v; want %+v", c, err, want)
	}
	if c, err := r.g.ReleaseCut(r.patience(), "v"); err != nil || !c.Held {
		t.Fatalf("the release returned %+v, %v", c, err)
	}
}

func TestDeprecatedSubmitCorked(t *testing.T) {
	r, v := mergingRig(t)
	done := make(waiter, 1)
	op := &volume.Op{Kind: volume.OpWrite, Len: ids.BlockSize, Data: filled(77), User: done}
	if d := v.SubmitCorked([]*volume.Op{op}); d != nil {
		t.Fatalf("corked %v", d)
	}
	<-done
	r.expect(v, 0, 77)
}

func TestDeprecatedCallbacks(t *testing.T) {
	var said, heard bool
	gone := make(chan string, 8)
	g := withoutHeartbeat(Config{Host: "h1", Meta: &grantor{memMeta: newMeta(t), lease: time.Hour}, Alone: true, Log: slog.New(slog.DiscardHandler),
		Say: func(*pb.RenewRequest) { said = true }, Heard: func(*pb.RenewReply) { heard = true }, Gone: func(name string) { gone <- name }})
	_, err := g.Attach(t.Context(), "v", false)
	if err != nil {
		t.Fatal(err)
	}
	_, err = g.renew()
	if err := errors.Join(err, g.Detach(t.Context(), "v", false), g.Close(t.Context())); err != nil {
		t.Fatal(err)
	}
	if n := len(gone); !said || !heard || n == 0 || <-gone != "v" {
		t.Fatalf("Say called: %v, Heard called: %v, calls of Gone: %d", said, heard, n)
	}
}
