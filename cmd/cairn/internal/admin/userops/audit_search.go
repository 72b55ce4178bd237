// This file searches the audit logs of all metadata nodes.

package userops

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/audit"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// SearchAudit selects lines of the audit logs.
type SearchAudit struct {
	Search   string `json:"-" query:"search" flag:"search" short:"s" doc:"text that a line must contain, such as the name of a user or volume"`
	Reads    bool   `json:"-" query:"reads" flag:"reads" doc:"include queries and other requests that only read"`
	Machines bool   `json:"-" query:"machines" flag:"machines" doc:"include the calls that machines make for themselves"`
	Since    string `json:"-" query:"since" flag:"since" doc:"earliest time: a date in UTC, a time in RFC 3339, or an age such as 2h"`
	Until    string `json:"-" query:"until" flag:"until" doc:"time before which to search: a date in UTC, a time in RFC 3339, or an age such as 2h"`
	Last     uint32 `json:"-" query:"last" flag:"last" short:"n" doc:"maximum number of lines; default 200, at most 5000"`
}

// DefaultAuditLines is the number of lines that a search returns unless it asks for another.
const DefaultAuditLines = 200

// AuditResult is the output of `cairn audit -o json`.
type AuditResult struct {
	_ struct{} `doc:"the result of a search of the audit logs"`

	Lines     []AuditLine      `json:"lines" doc:"the matching lines, newest first"`
	Searched  []string         `json:"searched" doc:"the nodes that answered"`
	Missing   []UnsearchedNode `json:"missing" doc:"the nodes that did not answer"`
	NextUntil string           `json:"nextUntil,omitempty" doc:"value of until that continues the search; absent if no older lines are left"`
}

// Incomplete returns an error if the result could pass for proof that something has not happened, and is none.
func (r *AuditResult) Incomplete() error {
	switch {
	case len(r.Missing) > 0:
		return status.Errorf(status.Unavailable, "the result is incomplete: repeat the search when all metadata nodes answer")
	case len(r.Lines) == 0 && r.NextUntil != "":
		return status.Errorf(status.TooBig, "a limit has ended the search before it found a line: continue it with --until")
	}
	return nil
}

// AuditLine is a line of a node's audit log.
type AuditLine struct {
	_ struct{} `doc:"a line of a metadata node's audit log"`

	Node string `json:"node" doc:"the node that wrote it"`
	audit.Entry
}

// UnsearchedNode is a metadata node whose lines a search lacks.
type UnsearchedNode struct {
	_ struct{} `doc:"a metadata node whose lines a search lacks"`

	Node   string `json:"node" doc:"its name"`
	Reason string `json:"reason" doc:"why it was not searched"`
}

func (r SearchAudit) proto(now time.Time) (q *pb.AuditSearch, err error) {
	q = &pb.AuditSearch{Text: r.Search, Reads: r.Reads, Machines: r.Machines, Last: min(cmp.Or(r.Last, DefaultAuditLines), audit.MaxFound)}
	if q.SinceUnixNs, err = searchTime(r.Since, now); err == nil {
		q.UntilUnixNs, err = searchTime(r.Until, now)
	}
	if err == nil && r.Until != "" && q.SinceUnixNs > q.UntilUnixNs {
		err = status.Errorf(status.Invalid, "the search would end (%s) before it begins (%s): swap the two times", r.Until, r.Since)
	}
	return q, err
}

// searchTime returns a time or an age in Unix nanoseconds, and 0 only for "".
func searchTime(text string, now time.Time) (int64, error) {
	if text == "" {
		return 0, nil
	}
	for _, layout := range []string{time.RFC3339, time.DateOnly} {
		if t, err := time.Parse(layout, text); err == nil {
			return max(1, int64(t.Sub(time.Unix(0, 0)))), nil // Sub saturates
		}
	}
	if age, err := units.ParseSpan(text); err == nil && age >= 0 {
		return max(1, now.UnixNano()-int64(age)), nil
	}
	return 0, status.Errorf(status.Invalid, "%q is not a valid time: write it like 2026-03-01, 2026-03-01T14:00:00Z or 2h", text)
}

// SearchAudit merges the matching lines of all metadata nodes by time. It fails only if no node answers.
func (s SecurityService) SearchAudit(ctx context.Context, r SearchAudit) (*AuditResult, error) {
	q, err := r.proto(time.Now())
	if err != nil {
		return nil, err
	}
	nodes := s.Meta.Nodes(ctx)
	answers := make([]auditAnswer, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			found, err := s.Meta.SearchAudit(ctx, n, q)
			answers[i] = auditAnswer{cmp.Or(n.Name, n.Addr), found, err}
		})
	}
	wg.Wait()
	return mergeAudit(answers, int(q.Last))
}

type auditAnswer struct {
	node  string
	found *pb.AuditLines
	err   error
}

// mergeAudit returns no line from before the point at which any node has stopped, so that the result has no hidden gap.
func mergeAudit(answers []auditAnswer, last int) (*AuditResult, error) {
	slices.SortFunc(answers, func(a, b auditAnswer) int { return cmp.Compare(a.node, b.node) })
	out := &AuditResult{Lines: []AuditLine{}, Missing: []UnsearchedNode{}}
	var stopped int64
	failure := status.Errorf(status.Invalid, "no metadata node address is configured: specify a local cluster's directory or its metadata nodes")
	for _, a := range answers {
		if a.err != nil {
			out.Missing = append(out.Missing, UnsearchedNode{Node: a.node, Reason: a.err.Error()})
			if status.Of(failure) != status.Permission {
				failure = fmt.Errorf("no audit log could be searched; metadata node %s: %w", a.node, a.err)
			}
			continue
		}
		out.Searched, stopped = append(out.Searched, a.node), max(stopped, a.found.StoppedUnixNs)
		for _, b := range a.found.Lines {
			line := AuditLine{Node: a.node}
			if err := json.Unmarshal(b, &line.Entry); err != nil {
				return nil, status.Errorf(status.Corrupt, "metadata node %s has sent an invalid audit line: %w", a.node, err)
			}
			out.Lines = append(out.Lines, line)
		}
	}
	if len(out.Searched) == 0 {
		return nil, failure
	}
	slices.SortStableFunc(out.Lines, func(a, b AuditLine) int { return b.At().Compare(a.At()) })
	if len(out.Lines) > last {
		stopped = max(stopped, out.Lines[last].At().UnixNano()+1)
	}
	if stopped != 0 {
		out.Lines = slices.DeleteFunc(out.Lines, func(l AuditLine) bool { return l.At().UnixNano() < stopped })
		out.NextUntil = time.Unix(0, stopped).UTC().Format(time.RFC3339Nano)
	}
	return out, nil
}
