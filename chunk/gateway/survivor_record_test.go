package gateway

import (
	"errors"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/proto/linux"
)

func TestSurvivorFileOfVersion1(t *testing.T) {
	path := filepath.Join(t.TempDir(), "survivors.json")
	boot, err := linux.BootID()
	stored := `{"boot":"` + boot + `","lost":{"a":true,"b":false},
		"epochs":{"a":{"volume":1,"epoch":2},"c":{"volume":3,"epoch":0,"recovery":4}}}`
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
}
