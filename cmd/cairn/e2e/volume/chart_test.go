package volume_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/history"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestChartFollowsItsVolumeAndNotTheName(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.OK("volume", "create", "db", "--size", "4M", "--replicas", "1")
	id := testkit.Decode[struct{ ID uint64 }](t, n.OK("volume", "show", "db", "-o", "json")).ID
	n.Interrupt()
	saved, file := history.NewLog(), &bytes.Buffer{} // instead of waiting for samples
	for i := range int64(3) {
		saved.Take(float64(time.Now().Unix()+(i-3)*history.FineStep), history.Sample{Volumes: map[string]history.Counts{history.Key(id): {ReadOps: uint64(i)}}})
	}
	n.Must(saved.Save(file))
	n.Must(os.WriteFile(filepath.Join(n.Dir, "meta-1", "history.gz"), file.Bytes(), 0o600))

	n = testkit.Up(t, n.Dir)
	n.OK("volume", "rename", "db", "old")
	n.OK("volume", "create", "db", "--size", "4M", "--replicas", "1")
	for volume, want := range map[string]int{"old": 2, "db": 0} {
		var points []history.Rate
		if n.AskAPI("reader-of-"+volume, "GET", "/history?volume="+volume, &points); len(points) != want {
			t.Errorf("volume %s has the points %v, want %d", volume, points, want)
		}
	}
}
