package server

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/audit"
	"github.com/cairnstore/cairn/proto/pb"
)

// The event log has the hash of the last audit log line of each node and host, and reports when a
// node's line has disappeared.
func TestAuditCheckpointsDetectTruncation(t *testing.T) {
	files := map[string]string{}
	tr := newTrio(t, func(i int, c *Config) {
		path := filepath.Join(t.TempDir(), "audit.log")
		l, err := audit.Open(audit.Config{Path: path, Log: quiet()})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = l.Close() })
		c.Audit, c.auditEnds, files[c.ID] = l, 20*time.Millisecond, path
	})
	ctx, c := tr.ctx(), tr.client()
	hostUp(t, ctx, c, 1)
	tr.raised()
	must(t, ctx, c, create("v"))
	for id := range files { // a line on every node, whichever leads
		tr.nodes[0].cfg.Audit.Add(audit.Entry{Who: id})
		tr.nodes[1].cfg.Audit.Add(audit.Entry{Who: id})
		tr.nodes[2].cfg.Audit.Add(audit.Entry{Who: id})
	}
	said := func(words ...string) {
		t.Helper()
		until(t, func() string {
			rep, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Events{Events: &pb.Events{}}})
			for _, e := range rep.GetEvents() {
				all := true
				for _, w := range words {
					all = all && strings.Contains(e.What+e.Outcome, w)
				}
				if all {
					return ""
				}
			}
			return fmt.Sprintf("no event has %q: %v", words, err)
		})
	}
	ends := []string{"last lines of the audit logs"}
	for _, n := range tr.nodes {
		ends = append(ends, nameOf(n.id)+" "+n.cfg.Audit.End())
	}
	said(ends...)
	if _, err := c.Renew(ctx, &pb.RenewRequest{Host: "host-1", AuditEnd: "a-hash-of-its"}); err != nil { // hosts report it in their heartbeats
		t.Fatal(err)
	}
	said("last lines of the audit logs", "host-1 a-hash-of-its")
	victim := tr.nodes[(tr.leader()+1)%3]
	if err := os.Truncate(files[victim.id], 0); err != nil {
		t.Fatal(err)
	}
	said("the audit log of "+nameOf(victim.id)+" was truncated", victim.cfg.Audit.End())
}
