package health

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestPendingShrinksAreListedAsInformation(t *testing.T) {
	w := &Cluster{Hosts: []Host{{Name: "a", Up: true}}, Volumes: []Volume{{Name: "whole"}}}
	for i := range 1000 {
		w.Volumes = append(w.Volumes, Volume{Name: fmt.Sprint("v", i), SizeBytes: 80 << 30, Shrunk: 100 << 30, UndoTill: "noon"})
	}
	w.Find(Findings(w, time.Now())...)
	if len(w.Evidence) != shrinksShown+1 || w.ExitCode() != 0 || w.Headline() != "healthy" {
		t.Fatalf("%q with the findings %+v", w.Headline(), w.Evidence)
	}
	for _, want := range []string{"v0 was shrunk from 100 GiB to 80 GiB", "permanent at noon", "`cairn volume undo-shrink v0`"} {
		if got := w.Evidence[0].sentence(); !strings.Contains(got, want) {
			t.Errorf("%q lacks %q", got, want)
		}
	}
}
