package store

import (
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
)

func TestDeprecatedFields(t *testing.T) {
	d, _, _ := everyKind(t)
	r, err := Inspect(d, nil)
	if err != nil {
		t.Fatal(err)
	}
	if r.Life == 0 || r.Life != r.Openings || r.Segments[0].Life != r.Segments[0].Opening || r.Volumes[0].Floor != r.Volumes[0].Durable {
		t.Fatalf("report: %+v", r)
	}
	s := open(t, formatMem(t), testBoot)
	if p := s.Position(); p.Life == 0 || p.Life != p.Opening {
		t.Fatalf("position: %+v", p)
	}
	s.scrub.NotRewritten = 3
	if st := s.ScrubStatus(); st.Unrescued != 3 {
		t.Fatalf("scrub: %+v", st)
	}
	s = newPaged(t, 1<<30, 1<<30).s
	mustOK(t, ask(s, put(1, 0, 1, ids.MakeVersion(1, 1), 1)))
	if u := s.Usage(); u.UnsavedPages != 1 {
		t.Fatalf("usage after one write: %+v", u)
	}
}
