// This file names the faults that a node works around, so that `cairn status` can show them.

package server

import (
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/pb"
)

// The node's notes in Config.Retries.
var (
	noteRepaired    = retry.Work{Kind: "metadata-repaired"}
	noteLogRepair   = retry.Work{Kind: "metadata-upkeep", Name: "repair its log"}
	noteLogTrim     = retry.Work{Kind: "metadata-upkeep", Name: "trim its log"}
	notePreallocate = retry.Work{Kind: "metadata-upkeep", Name: "reserve disk space"}
	noteKeyList     = retry.Work{Kind: "metadata-upkeep", Name: "synchronize the key list"}
	noteMembers     = retry.Work{Kind: "unsaved", Name: "the list of metadata nodes"}
)

func (s *Server) workarounds() (out []*pb.Retry) {
	if s.cfg.Retries == nil {
		return nil
	}
	for _, f := range s.cfg.Retries.Failures() {
		out = append(out, &pb.Retry{Kind: f.Kind, Name: f.Name, Why: f.Err.Error(), SinceUnixNs: f.Since.UnixNano()})
	}
	return out
}
