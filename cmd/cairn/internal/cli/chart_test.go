package cli

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/history"
)

func TestChartFollowsItsVolumeAndNotTheName(t *testing.T) {
	t.Parallel()
	n := startUp(t, dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.ok("volume", "create", "db", "--size", "4M", "--replicas", "1")
	id := decodeJSON[struct{ ID uint64 }](t, n.ok("volume", "show", "db", "-o", "json")).ID
	n.interrupt()
	saved, file := history.NewLog(), &bytes.Buffer{} // instead of waiting for samples
	for i := range int64(3) {
		saved.Take(float64(time.Now().Unix()+(i-3)*history.FineStep), history.Sample{Volumes: map[string]history.Counts{history.Key(id): {ReadOps: uint64(i)}}})
	}
	n.must(saved.Save(file))
	n.must(os.WriteFile(filepath.Join(n.dir, "meta-1", "history.gz"), file.Bytes(), 0o600))

	n = startUp(t, n.dir)
	n.ok("volume", "rename", "db", "old")
	n.ok("volume", "create", "db", "--size", "4M", "--replicas", "1")
	for volume, want := range map[string]int{"old": 2, "db": 0} {
		var points []history.Rate
		if n.askAPI("reader-of-"+volume, "GET", "/history?volume="+volume, &points); len(points) != want {
			t.Errorf("volume %s has the points %v, want %d", volume, points, want)
		}
	}
}
