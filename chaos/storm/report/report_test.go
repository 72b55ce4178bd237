package report

import (
	"bytes"
	"encoding/xml"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

func sample() *Report {
	r := &Report{Version: Version, Scenario: "<b>mine</b>", Question: "Is <i>this</i> escaped?", Began: time.Unix(0, 0).UTC(), NeedOperations: 10, NeedFaults: 1,
		Guarantees: []*Guarantee{{ID: "P1", Says: "consistency: one order", Asked: true}, {ID: "P9", Says: "no split brain: one guest"}}}
	r.Add(&Round{Number: 1, Operations: 20, Faults: 2, LengthMs: 4000, WidthMs: 1000, Slots: []Slot{{Ops: 20, MedianUs: 900, LongestUs: 2_000_000}, {}},
		Events: []Event{{AtMs: 100, Do: "kill", Who: "host-1", Line: "at 100ms kill host-1"}, {AtMs: 110, ForMs: 900, Do: "cut", Who: "host-1", Line: "at 110ms cut host-1 900ms", Note: "<script>"}}})
	return r
}

// A run passes only if it did enough, and every required guarantee was tested and held.
func TestVerdicts(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Report)
		want   Verdict
		says   string
	}{
		"well":          {func(r *Report) { r.Guarantee("P1").Tested = 3 }, Passed, "1 of 2 guarantees tested and kept: consistency (P1); not tested: no split brain (P9)"},
		"untested":      {func(*Report) {}, Void, "consistency (P1) not tested"},
		"few":           {func(r *Report) { r.Guarantee("P1").Tested, r.NeedOperations = 3, 21 }, Void, "20 operations"},
		"hardly broken": {func(r *Report) { r.Guarantee("P1").Tested, r.NeedFaults = 3, 3 }, Void, "2 faults"},
		"broken":        {func(r *Report) { r.Guarantee("P9").Broken, r.NeedFaults = "two of them\nlong story", 3 }, Failed, "violated: no split brain (P9): two of them"},
		"stuck":         {func(r *Report) { r.Trouble = "no disk" }, Failed, "could not continue: no disk"},
	} {
		r := sample()
		c.change(r)
		r.Judge()
		if r.Verdict != c.want || !strings.Contains(r.Why, c.says) || strings.Contains(r.Why, "\n") || (r.Err() == nil) != (c.want == Passed) {
			t.Errorf("%s: %s: %s, %v", name, r.Verdict, r.Why, r.Err())
		}
	}
}

// The page distinguishes the time with faults from the time under load, and reports the result of
// filling the stores.
func TestHTMLReportsTimesAndFill(t *testing.T) {
	r := sample() // one instantaneous fault, and one without effect
	r.Guarantee("P1").Tested = 1
	r.Add(&Round{Number: 2, LengthMs: 195_000, OutageMs: 9100, Fill: &Fill{},
		Events: []Event{{AtMs: 10_000}, {AtMs: 49_000, ForMs: 3000}, {AtMs: 100_000, Note: "the host is down"}}})
	says := func(texts ...string) {
		t.Helper()
		r.Judge()
		page, err := r.HTML()
		for _, text := range texts {
			if !bytes.Contains(page, []byte(text)) {
				t.Errorf("the page does not say %q: %v", text, err)
			}
		}
	}
	says("time under load</dt><dd>3m19s", "last fault</dt><dd>42s", "longest outage</dt><dd>9.1 s", "no store became full and no write was refused")
	r.Add(&Round{Number: 3, LengthMs: 5000, Fill: &Fill{Full: 1, Refused: 7}, Events: []Event{{AtMs: 4000, ForMs: 60_000}}})
	says("last fault</dt><dd>43s", "filled 1 time, with 7 writes refused")
}

// All formats are written from one report and escape its text, and the JSON is read back.
func TestWriteFormats(t *testing.T) {
	r := sample()
	r.Guarantee("P1").Broken = "<img>"
	r.Judge()
	name := filepath.Join(t.TempDir(), "r")
	if err := r.Write(name); err != nil {
		t.Fatal(err)
	}
	again, err := Read(name + ".json")
	if err != nil || again.Operations != 20 || again.Rounds[0].Slots[0].MedianUs != 900 {
		t.Fatalf("%+v, %v", again, err)
	}
	again.Version++
	if err := again.Write(name); err != nil {
		t.Fatal(err)
	}
	if _, err := Read(name + ".json"); !errors.Is(err, status.Unsupported) {
		t.Errorf("a report of a later version: %v", err)
	}
	page, err := r.HTML()
	if err != nil || bytes.Contains(page, []byte("<script")) || bytes.Contains(page, []byte("<img")) || bytes.Contains(page, []byte("<i>this")) || bytes.Contains(page, []byte("http")) {
		t.Errorf("the page is not closed: %v\n%s", err, page)
	}
	unit, err := r.JUnit()
	if err != nil {
		t.Fatal(err)
	}
	var s suite
	if err := xml.Unmarshal(unit, &s); err != nil || s.Tests != 3 || s.Failures != 2 || s.Skipped != 1 {
		t.Errorf("%v\n%s", err, unit)
	}
}

// Rounds in the middle lose their details, unless they failed.
func TestAddDropsDetailsOfMiddleRounds(t *testing.T) {
	r := sample()
	for n := range 100 {
		x := &Round{Number: n + 2, Slots: make([]Slot, 400)}
		if n == 50 {
			x.Failure = "x"
		}
		r.Add(x)
	}
	if n := len(r.Detailed()); n != 2*keepRounds+1 || r.Rounds[51].Slots == nil {
		t.Errorf("%d rounds have their details", n)
	}
}

func TestReportsFollowTheUmask(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0o022))
	name := filepath.Join(t.TempDir(), "r")
	if err := (&Report{}).Write(name); err != nil {
		t.Fatal(err)
	}
	if st, err := os.Stat(name + ".xml"); err != nil || st.Mode().Perm() != 0o644 {
		t.Errorf("%v, %v", st, err)
	}
}
