// This file verifies audit logs, internally and against the checkpoints that the cluster records.

package userops

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/audit"
	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// CheckAudit verifies the hash chain across all kept files of the audit log that file belongs to. It
// returns the number of files and lines, and the hash of the line that precedes the first.
func CheckAudit(file string) (kept, lines int, before string, err error) {
	files, err := audit.OpenFiles(file)
	if err != nil {
		return 0, 0, "", err
	}
	lines, before, err = files.Check()
	return len(files), lines, before, errors.Join(err, files.Close())
}

// AuditNotes returns the audit checkpoints in the event log, oldest first.
func (s SecurityService) AuditNotes(ctx context.Context) (out []audit.Note, err error) {
	events, err := s.AllEvents(ctx, 0)
	for _, e := range events {
		if e.Who != leader.Name { // only the leader's events can be trusted
			continue
		}
		ends := e.Noticed.GetAuditEnds()
		for _, of := range [][]*pb.AuditEnd{ends.GetNodes(), ends.GetHosts()} {
			for _, n := range of {
				name, _, _ := strings.Cut(n.Node, "~") // all incarnations of a node share one file
				out = append(out, audit.Note{Of: name, Sha256: n.Sha256, Time: time.Unix(0, e.TimeUnixNs)})
			}
		}
	}
	return out, err
}

// CompareAudit compares all kept files of an audit log with the recorded checkpoints, and
// describes the result. A missing checkpointed line is an error.
func CompareAudit(file string, noted []audit.Note) (found string, err error) {
	if !audit.HasCheckpoints(file) {
		return "the cluster records no checkpoints for this log, only for the " + audit.File + " of metadata nodes and hosts", nil
	}
	kept, err := audit.OpenFiles(file)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, kept.Close()) }()
	var files []io.Reader
	for _, f := range kept {
		files = append(files, f)
	}
	c, err := audit.Compare(noted, files...)
	switch {
	case err != nil:
		return "", err
	case len(c.Gone) > 0:
		n := c.Gone[0]
		return "", status.Errorf(status.Corrupt, "%s: missing %s of %s that the cluster recorded as checkpoints, the first on %s (%s): the file was "+
			"truncated, rewritten, or copied before that time", file, units.Count(len(c.Gone), "line"), c.Of, units.Time(n.Time.UnixNano()), n.Sha256)
	case c.Strange:
		return "", status.Errorf(status.Corrupt, "%s: no line matches a checkpoint, although the cluster recorded checkpoints for all logs at the "+
			"time: the file was rewritten or belongs to another cluster", file)
	case c.Of == "":
		return "the cluster has not recorded a checkpoint for this log yet", nil
	}
	return fmt.Sprintf("it is the log of %s and matches all checkpoints (%s)", c.Of, units.Count(c.Found, "line")), nil
}
