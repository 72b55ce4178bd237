// This file checks that the replayed logs cover every command and every new field.

package differential

import (
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// neverRefused gives the reason for each operation whose handler cannot fail.
var neverRefused = map[string]string{
	"set_compression": "both values are valid",
	"change_members":  "each of its changes has a status of its own",
	"resume_tasks":    "it does nothing unless tasks are paused",
}

// A use is a field, or an operation, in a command that was accepted or refused.
type use struct {
	field    protoreflect.FieldDescriptor
	version  uint32
	accepted bool
}

type coverage map[use]bool

func (c coverage) add(t *testing.T, trials []trial) {
	for _, tr := range trials {
		cmd := &pb.Command{}
		check(t, proto.Unmarshal(tr.Command, cmd))
		if status.Kind(tr.status) == status.Expired || cmd.Task != nil && tr.status != 0 && tr.version >= state.TaskFormat {
			continue // it may not have reached its handler
		}
		check(t, protorange.Range(cmd.ProtoReflect(), func(at protopath.Values) error {
			c[use{at.Index(-1).Step.FieldDescriptor(), tr.version, tr.status == 0}] = true
			return nil
		}))
	}
}

// checkKinds requires both outcomes of each operation, at the newest state version and at the
// release's, if that has the operation.
func (c coverage) checkKinds(t *testing.T) {
	for _, version := range []uint32{lastReleased, state.Format} {
		for i := range operations.Fields().Len() {
			op := operations.Fields().Get(i)
			switch why := neverRefused[string(op.Name())]; {
			case versionOf(op) > version:
			case !c[use{op, version, true}]:
				t.Errorf("%s is never accepted at state version %d: add a test of it to meta/state", op.Name(), version)
			case !c[use{op, version, false}] && why == "":
				t.Errorf("%s is never refused at state version %d: add a test of it to meta/state, or a reason to neverRefused", op.Name(), version)
			}
		}
	}
}

// checkAdded requires that a release has refused each operation that it lacks, and has accepted a
// command with each field that it lacks.
func (c coverage) checkAdded(t *testing.T, r *replayer) {
	_, added := r.fields()
	for _, f := range added {
		if !c[use{f, r.StateVersion, f.ContainingOneof() != operations}] {
			t.Errorf("%s is not tried with %s: add a test of it to meta/state", nameOf(f), r.Commit)
		}
	}
}
