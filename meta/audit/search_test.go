package audit

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestRecentReturnsTheLatestMatchesOfAllChains(t *testing.T) {
	l, err := Open(Config{Path: filepath.Join(t.TempDir(), File)})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	for i := range 6 {
		l.Add(Entry{Who: []string{"ann", "bob"}[i%2], Ask: "change", Of: fmt.Sprint(i), Outcome: Done})
	}
	l.RecordStranger(Entry{Ask: "connect", Of: "stranger", Outcome: "refused"})
	for who, want := range map[string][]string{"ann": {"4", "2"}, "": {"stranger"}, "eve": nil} {
		entries, err := l.Recent(2, func(e Entry) bool { return e.Who == who && e.Of != "" })
		var got []string
		for _, e := range entries {
			got = append(got, e.Of)
		}
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("the entries of %q: %v, %v", who, got, err)
		}
	}
}

// Whichever limit ends a search, its continuations return each line once, across blocks and files.
func TestSearchContinuesWhereItHasStopped(t *testing.T) {
	l := newTestLog(t, Settings{})
	var want []string
	for i := range 1200 {
		l.ahead.Add(int64(20 * time.Minute))
		l.flush() // rotates by age
		e := Entry{Who: "host/h1", Ask: fmt.Sprint(i), Of: fmt.Sprintf("%900d", i)}
		if l.Add(e); i >= 99 {
			want = append(want, e.Ask)
		}
	}
	if files, err := listFiles(l.cfg.Path); len(files) < 2 || files[0].info.Size() < 4*tailBytes {
		t.Fatalf("%d files: %v", len(files), err)
	}
	slices.Reverse(want)
	for _, s := range []scan{{lines: 500, bytes: searchBytes}, {lines: MaxFound, bytes: 500 << 10}} {
		s.since, s.wanted = time.Unix(2e9, 0).Add(2000*time.Minute).UnixNano(), func(Entry) bool { return true }
		var got []string
		for page := range 3 {
			entries, stopped, err := l.search(t.Context(), s)
			if s.until = stopped; err != nil || (stopped == 0) != (page == 2) {
				t.Fatalf("page %d stops at %d: %v", page, stopped, err)
			}
			for _, e := range entries {
				got = append(got, e.Ask)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%d lines, want %d", len(got), len(want))
		}
	}
}

func TestSearchHidesOnlyTheOwnCallsOfMachines(t *testing.T) {
	for e, shown := range map[Entry]bool{
		{Who: "host/h1", Ask: "Do attach"}:                                             false,
		{Who: "host/h1", Ask: "Do attach", For: "user/ann"}:                            true,
		{Who: "host/h1", Ask: "Do update_task", For: "user/ann"}:                       false,
		{Who: "host/h1", Ask: "Do update_task", For: "user/ann", Event: "task 1 done"}: true,
		{Who: "meta/m1", Ask: "FinishUpgrade"}:                                         true,
		{Who: "user/eve", Ask: "Do allocate"}:                                          true,
		{Ask: "Do allocate"}:                                                           false,
		{Ask: "Do delete_volume"}:                                                      true,
	} {
		if e.Matches(&pb.AuditSearch{}) != shown || !e.Matches(&pb.AuditSearch{Machines: true}) {
			t.Errorf("%+v: want shown = %v", e, shown)
		}
	}
}
