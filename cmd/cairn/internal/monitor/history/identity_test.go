package history

import (
	"bytes"
	"testing"
)

func TestChartBelongsToTheVolumesID(t *testing.T) {
	old := NewLog() // as earlier releases kept it
	for at := range uint64(6) {
		old.Take(float64(100+10*at), Sample{Volumes: map[string]Counts{"db": {ReadOps: at}}})
	}
	var file bytes.Buffer
	l := NewLog()
	if err := old.Save(&file); err != nil {
		t.Fatal(err)
	}
	if err := l.Load(&file); err != nil {
		t.Fatal(err)
	}
	for at := range uint64(3) {
		l.Take(float64(200+10*at), Sample{Volumes: map[string]Counts{Key(1): {ReadOps: at}}})
	}
	for what, c := range map[string]struct {
		id      uint64
		name    string
		created int64
		want    int
	}{
		"the volume":                       {1, "db", 100, 7},
		"one that took the name meanwhile": {1, "db", 130, 4},
		"after a rename":                   {1, "other", 100, 2},
		"a later volume of that name":      {2, "db", 225, 0},
	} {
		if got := l.VolumePoints(c.id, c.name, c.created, 230, 3600); len(got) != c.want || got == nil {
			t.Errorf("%s has the points %v, want %d", what, got, c.want)
		}
	}
}
