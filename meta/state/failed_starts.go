// This file describes the starts of a VM that failed because of their hosts.

package state

import (
	"fmt"
	"strings"

	"github.com/cairnstore/cairn/proto/pb"
)

// MaxFailedStarts is how many hosts may fail to start a VM before it is left stopped.
const MaxFailedStarts = 5

// failureBytes limits a reason, so that all of them fit into a VM's.
const failureBytes = 600

// FailedStart records that a host could not start a VM.
func FailedStart(host string, why error) *pb.StartFailure {
	reason := strings.ReplaceAll(why.Error(), "\n", "; ")
	if len(reason) > failureBytes {
		reason = reason[:failureBytes] + "…"
	}
	return &pb.StartFailure{Host: host, Reason: strings.ToValidUTF8(reason, "")}
}

// DescribeFailedStarts names each host with its reason.
func DescribeFailedStarts(failed []*pb.StartFailure) string {
	var parts []string
	for _, f := range failed {
		parts = append(parts, fmt.Sprintf("host %s could not start it: %s", f.Host, f.Reason))
	}
	return strings.Join(parts, "; ")
}
