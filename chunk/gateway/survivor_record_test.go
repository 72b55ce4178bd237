package gateway

import (
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestSurvivorFileOfVersion1(t *testing.T) {
	path := filepath.Join(t.TempDir(), "survivors.json")
	boot, err := linux.BootID()
	stored := `{"boot":"` + boot + `","lost":{"a":true,"b":false},
		"epochs":{"a":{"volume":1,"epoch":2},"c":{"volume":3,"epoch":0,"recovery":4}},"flushed":{"c":{"volume":3,"epoch":5}},"generation":6}`
	if err := errors.Join(err, os.WriteFile(path, []byte(stored), 0o600)); err != nil {
		t.Fatal(err)
	}
	var s survivors
	if s.load(path, slog.Default()); !maps.Equal(s.inherited, map[string]bool{"a": true, "b": false}) {
		t.Error(s.inherited)
	}
	if !maps.Equal(s.epochs, map[string]clientEpoch{"a": {1, 2, 0}, "c": {3, 0, 4}}) {
		t.Error(s.epochs)
	}
	if !maps.Equal(s.flushed, map[string]clientEpoch{"c": {3, 5, 0}}) {
		t.Error(s.flushed)
	}
	if s.loaded != 6 || !s.sameBoot {
		t.Error(s.loaded, s.sameBoot)
	}
}

// A remote client outlives a reboot of the host.
func TestBindingsOutlastAReboot(t *testing.T) {
	saved, loaded := json.RawMessage(`["client"]`), json.RawMessage{}
	before, after := &Gateway{survivors: survivors{bindings: &saved}}, survivors{bindings: &loaded}
	before.survivors.load(filepath.Join(t.TempDir(), "file"), slog.Default())
	before.survivors.boot = "an earlier one"
	before.SaveBindings()
	before.survivors.awaitSaved(t.Context())
	if after.load(before.survivors.path, slog.Default()); string(loaded) != string(saved) {
		t.Errorf("loaded %s", loaded)
	}
}

// The clock of the bubble stands still during file I/O, and passes saveWait only if the disk hangs.
func TestClientIsRecordedBeforeItIsServed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &Gateway{cfg: Config{Users: func(string) int { return 0 }}, ctx: t.Context(), recovered: make(chan struct{})}
		g.volumes = map[string]*Volume{"v": {g: g, name: "v", id: 1, epoch: 1}}
		close(g.recovered)
		g.survivors.load(filepath.Join(t.TempDir(), "file"), slog.Default())
		_, err := g.Exports().Open("v")
		var next survivors
		if next.load(g.survivors.path, slog.Default()); err != nil || len(next.inherited) != 1 {
			t.Errorf("after a crash, the volumes with clients are %v; open: %v", next.inherited, err)
		}
		g.survivors.awaitSaved(t.Context())
		g.survivors.saving = make(chan struct{}) // a save that never ends
		if _, err := g.Exports().Open("v"); err != nil {
			t.Errorf("with a hung system disk: %v", err)
		}
	})
}

func TestSickSurvivorFile(t *testing.T) {
	var s survivors
	path := filepath.Join(t.TempDir(), "file")
	if err := os.MkdirAll(filepath.Join(path, "in the way"), 0o700); err != nil {
		t.Fatal(err)
	}
	s.load(path, slog.New(slog.DiscardHandler))
	if s.inherit(&pb.Volume{Name: "v"}); s.of("v") != runningSurvivor {
		t.Errorf("without a readable file, the volume has the survivor %d", s.of("v"))
	}
	s.awaitSaved(t.Context())
	if err := os.RemoveAll(path); err != nil {
		t.Fatal(err)
	}
	s.retrySave()
	s.awaitSaved(t.Context())
	if lost, err := s.read(); err != nil || len(lost) != 1 {
		t.Errorf("after a retry, the file has %v, %v", lost, err)
	}
}

func TestVanishedSurvivorFileIsLost(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	first, next := &Gateway{}, &Gateway{}
	if first.survivors.load(path, slog.Default()); first.RecordLost() {
		t.Error("the first start has lost a record")
	}
	first.SaveBindings()
	first.survivors.awaitSaved(t.Context())
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if next.survivors.load(path, slog.New(slog.DiscardHandler)); !next.RecordLost() {
		t.Error("the record counts as empty")
	}
}

// busyBindings changes during every save, until it is stopped.
type busyBindings struct {
	json.RawMessage
	g       *Gateway
	stopped atomic.Bool
}

func (b *busyBindings) MarshalJSON() ([]byte, error) {
	if !b.stopped.Load() {
		b.g.SaveBindings()
	}
	return []byte("[]"), nil
}

func TestClientDoesNotWaitForLaterSaves(t *testing.T) {
	g := &Gateway{ctx: t.Context()}
	busy := &busyBindings{g: g}
	g.survivors.bindings = busy
	g.survivors.load(filepath.Join(t.TempDir(), "file"), slog.Default())
	g.SaveBindings()
	if err := g.CheckSaved(time.Minute); err != nil {
		t.Error(err)
	}
	busy.stopped.Store(true)
	g.survivors.awaitSaved(t.Context())
	g.survivors.awaitSaved(t.Context()) // for a change during the last one
}
