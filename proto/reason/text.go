// This file is the fallback for messages without a code. The metadata state stores none in the results
// that answer a retried command, nor in a VM's queue entry.

package reason

import (
	"regexp"
	"strings"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// refusalTexts is searched in order. A pattern's groups are named after the fields of pb.Reason.
var refusalTexts = []struct {
	code    pb.Reason_Code
	kind    status.Kind
	pattern *regexp.Regexp
}{
	{pb.Reason_FLATTENING, status.Held, regexp.MustCompile(`is being flattened, which a snapshot would prevent`)},
	{pb.Reason_VM_NOT_STOPPED, status.Held, regexp.MustCompile("stop it first with `cairn vm stop")},
	{pb.Reason_VM_QUOTA, status.NoSpace, regexp.MustCompile(`^tenant (?P<tenant>\S+) would have VMs with `)},
	{pb.Reason_QUOTA, status.NoSpace, regexp.MustCompile(`^tenant (?P<tenant>\S+) `)},
	{pb.Reason_SNAPSHOT_TOO_LARGE, status.Held, regexp.MustCompile(`snapshot (?P<snapshot>\S+) of volume \S+ has [^:]+: delete it before`)},
	{pb.Reason_VOLUME_HELD, status.Held, regexp.MustCompile(`volume (?P<volume>\S+) is held by host (?P<host>[^\s,]+) `)},
	{pb.Reason_VOLUME_IN_USE, status.Held, regexp.MustCompile(`volume (?P<volume>\S+) is in use by VM (?P<vm>\S+)$`)},
}

func refusalFromText(kind status.Kind, text string) *pb.Reason {
	for _, t := range refusalTexts {
		if t.kind != kind {
			continue
		}
		if match := t.pattern.FindStringSubmatchIndex(text); match != nil {
			group := func(name string) string { return string(t.pattern.ExpandString(nil, "$"+name, text, match)) }
			return &pb.Reason{Code: t.code, Tenant: group("tenant"), Volume: group("volume"), Snapshot: group("snapshot"), Host: group("host"), Vm: group("vm")}
		}
	}
	return nil
}

// MigrationCancelled reports whether a VM stays on its host because a user cancelled its migration.
func MigrationCancelled(q *pb.VMQueue) bool {
	return q.GetStep() == "" && strings.HasPrefix(q.GetReason(), "live migration cancelled by ")
}

// FromOlderDriver reports whether a task is a stored one of an early CSI driver, which marked only the summary.
func FromOlderDriver(t *pb.Task) bool { return strings.HasSuffix(t.Summary, " for Kubernetes") }

var linkDownText = regexp.MustCompile(`^link \S+ is `)

// LinkIsDown reports whether a problem from netplane.Plan says that a link is switched off or has
// no carrier. The released signature of that function has only texts.
func LinkIsDown(problem string) bool { return linkDownText.MatchString(problem) }
