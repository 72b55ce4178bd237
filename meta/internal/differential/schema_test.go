// This file compares the definition of commands with that of a release.

package differential

import (
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// fields returns the fields within pb.Command that the release has, and those that it lacks. What
// is reached only through the latter is in neither list.
func (r *replayer) fields() (known, added []protoreflect.FieldDescriptor) {
	seen := map[protoreflect.MessageDescriptor]bool{}
	var walk func(ours, theirs protoreflect.MessageDescriptor)
	walk = func(ours, theirs protoreflect.MessageDescriptor) {
		if ours == nil || seen[ours] {
			return
		}
		seen[ours] = true
		for i := range ours.Fields().Len() {
			f := ours.Fields().Get(i)
			if old := theirs.Fields().ByNumber(f.Number()); old == nil {
				added = append(added, f)
			} else {
				known = append(known, f)
				walk(f.Message(), old.Message())
			}
		}
	}
	walk(command, r.command)
	return known, added
}

// versionOf returns the state version of an operation's row or of a field's option, or 0.
func versionOf(f protoreflect.FieldDescriptor) uint32 {
	if f.ContainingOneof() == operations {
		cmd := &pb.Command{}
		fill(cmd.ProtoReflect(), f)
		return state.NeedsFormat(cmd)
	}
	return max(proto.GetExtension(f.Options(), pb.E_NeedsVersion).(uint32), proto.GetExtension(f.Options(), pb.E_IgnoredBefore).(uint32))
}

// checkVersions requires a later state version for exactly those fields that a release lacks.
func checkVersions(t *testing.T, r *replayer) {
	known, added := r.fields()
	for _, f := range known {
		if v := versionOf(f); v > r.StateVersion {
			t.Errorf("%s has state version %d, but %s uses it at version %d", nameOf(f), v, r.Commit, r.StateVersion)
		}
	}
	for _, f := range added {
		if v := versionOf(f); (v <= r.StateVersion || v > state.Format) && !proto.GetExtension(f.Options(), pb.E_AnyVersion).(bool) {
			t.Errorf("%s lacks %s: give it a state version above %d and at most state.Format, with an option of proto/pb/version.proto or in its row of "+
				"meta/state/commands.go", r.Commit, nameOf(f), r.StateVersion)
		}
	}
}
