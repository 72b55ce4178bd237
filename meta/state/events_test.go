package state

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

// Refusals evict only refusals. Another event is evicted after KeptEvents newer ones, together with
// the older refusals.
func TestEventsAreNotEvictedByRefusals(t *testing.T) {
	c := newCluster(t)
	c.do(create("Refused before they were counted"))
	c.raw(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: 6}}})
	note := func(what string) {
		t.Helper()
		c.ok(&pb.Command{Op: &pb.Command_Note{Note: &pb.Note{What: what}}})
	}
	count := func() (done, refused int, first string) {
		all := Events(c.kv, 0, 0)
		for _, e := range all {
			if e.Outcome != "" {
				refused++
			} else {
				done++
			}
		}
		return done, refused, all[0].What
	}
	before, _, first := count()
	note("seen")
	for range KeptRefusals + 5 {
		c.do(create("No Name"))
	}
	if done, refused, oldest := count(); done != before+1 || refused != KeptRefusals+1 || oldest != first {
		t.Errorf("%d done and %d refused are kept after many refusals, from %q on", done, refused, oldest)
	}
	for range KeptEvents + 1 {
		note("more")
	}
	if done, refused, oldest := count(); done != KeptEvents || refused != 0 || !strings.Contains(oldest, "more") {
		t.Errorf("%d done and %d refused are kept after many events, from %q on", done, refused, oldest)
	}
	c.do(create("No Name"))
	note("last")
	if done, refused, _ := count(); done != KeptEvents || refused != 1 {
		t.Errorf("then %d done and %d refused are kept", done, refused)
	}
}

// Nodes that were built with different versions of Go must store the same text.
func TestQuotedTextDoesNotDependOnGosUnicodeVersion(t *testing.T) {
	c := newCluster(t)
	c.do(create("é🫨\U0001FAE9")) // of Unicode 1, 15 and 16
	events := Events(c.kv, 0, 1000)
	if got, want := events[len(events)-1].Outcome, `"é🫨\U0001fae9"`; !strings.Contains(got, want) {
		t.Errorf("the refusal is stored as %s, which lacks %s", got, want)
	}
}
