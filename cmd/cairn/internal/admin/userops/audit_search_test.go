package userops

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestMergedAuditHasNoHiddenGap(t *testing.T) {
	answer := func(node string, stopped int64, seconds ...int) auditAnswer {
		found := &pb.AuditLines{StoppedUnixNs: stopped * 1e9}
		for _, s := range seconds {
			found.Lines = append(found.Lines, fmt.Appendf(nil, `{"time": "1970-01-01T00:00:0%dZ"}`, s))
		}
		return auditAnswer{node: node, found: found}
	}
	down := auditAnswer{node: "c", err: status.Errorf(status.Unavailable, "down")}
	for _, c := range []struct {
		stopped int64
		last    int
		want    string
	}{
		{0, 4, "a9 b8 a5 b2 "},
		{4, 4, "a9 b8 a5 1970-01-01T00:00:04Z"},
		{4, 2, "a9 b8 1970-01-01T00:00:05.000000001Z"},
	} {
		r, err := mergeAudit([]auditAnswer{answer("a", c.stopped, 9, 5), down, answer("b", 0, 8, 2)}, c.last)
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		for _, l := range r.Lines {
			got += fmt.Sprint(l.Node, l.At().Unix(), " ")
		}
		if got += r.NextUntil; got != c.want || fmt.Sprint(r.Searched) != "[a b]" || !slices.Equal(r.Missing, []UnsearchedNode{{Node: "c", Reason: "down"}}) {
			t.Errorf("%q, want %q; searched %v, not %v", got, c.want, r.Searched, r.Missing)
		}
	}
	if _, err := mergeAudit([]auditAnswer{{node: "a", err: status.Errorf(status.Permission, "no")}, down}, 1); status.Of(err) != status.Permission {
		t.Errorf("without any answer: %v", err)
	}
}

func TestAuditSearchTimes(t *testing.T) {
	now := time.Unix(7200, 0)
	for text, want := range map[string]int64{"": 0, "1h": 3600e9, "1970-01-02": 86400e9, "1970-01-01T00:00:05.000000001Z": 5e9 + 1, "0001-01-01": 1, "9999-01-01": math.MaxInt64} {
		if got, err := searchTime(text, now); got != want || err != nil {
			t.Errorf("%q: %d, %v", text, got, err)
		}
	}
	for _, r := range []SearchAudit{{Since: "yesterday"}, {Until: "-1h"}, {Since: "1m", Until: "1h"}} {
		if _, err := r.proto(now); status.Of(err) != status.Invalid {
			t.Errorf("%+v: %v", r, err)
		}
	}
}

func TestAuditSearchThatProvesNothingIsIncomplete(t *testing.T) {
	for _, c := range []struct {
		found AuditResult
		want  status.Kind
	}{
		{AuditResult{}, status.OK},
		{AuditResult{Lines: make([]AuditLine, 1), NextUntil: "then"}, status.OK},
		{AuditResult{NextUntil: "then"}, status.TooBig},
		{AuditResult{Lines: make([]AuditLine, 1), Missing: make([]UnsearchedNode, 1)}, status.Unavailable},
	} {
		if err := c.found.Incomplete(); status.Of(err) != c.want {
			t.Errorf("%+v: %v", c.found, err)
		}
	}
}
