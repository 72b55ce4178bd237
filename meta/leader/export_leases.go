// This file deletes the snapshots of exports that were killed.

package leader

import (
	"fmt"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// ExportsEvery is the interval of ExpireExports.
const ExportsEvery = 5 * time.Second

// ExpireExports deletes each snapshot whose lease this term has seen unchanged for state.ExportLease. After
// a refusal, as while a task owns the volume, it waits that long again.
func (t *Term) ExpireExports(now time.Duration) error {
	var leases []state.Export
	if err := t.cfg.State.Read(func(kv state.KV) { leases = state.Exports(kv) }); err != nil {
		return err
	}
	var expired []state.Export
	seen := map[state.Export]time.Duration{}
	for _, x := range leases {
		switch since, known := t.exports[x]; {
		case !known:
			seen[x] = now
		case now-since < state.ExportLease:
			seen[x] = since
		default:
			expired = append(expired, x)
		}
	}
	t.exports = seen
	for _, x := range expired {
		op := &pb.DeleteSnapshot{Volume: fmt.Sprintf("id:%d", x.Volume), Name: x.Snapshot, AfterClones: true}
		if _, err := t.do(Name, &pb.Command{Op: &pb.Command_DeleteSnapshot{DeleteSnapshot: op}}); err != nil {
			return err
		}
	}
	return nil
}
