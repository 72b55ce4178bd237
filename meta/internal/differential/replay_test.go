// This file replays a recorded log, and its variants, with this version.

package differential

import (
	"encoding/binary"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairnstore/cairn/chaos/rig/release"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// variedPerCase is the number of tests from which a command is varied, for each sample.
const variedPerCase = 3

// A sample is a class of commands.
type sample struct {
	kind    string
	version uint32 // of the state after the command
	status  uint32
}

// A trial is a step with this version's outcome.
type trial struct {
	Step
	sample
	ours   Outcome
	varied string // the field that was added to the recorded command, or ""
}

// A replay is the progress of one log.
type replay struct {
	t      *testing.T
	kv     *state.Mem
	unsent []Write
	trials []trial
}

func raise(to uint32) *pb.Command {
	return &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Audit: true, Format: to, ClusterUuid: "uuid"}}}
}

func (r *replay) write(writes []Write) {
	write(r.kv, writes)
	r.unsent = append(r.unsent, writes...)
}

// try adds a trial, and leaves the state unchanged.
func (r *replay) try(cmd *pb.Command, varied string) trial {
	encoded, err := proto.MarshalOptions{Deterministic: true}.Marshal(cmd)
	check(r.t, err)
	ours, err := try(r.kv, encoded)
	check(r.t, err)
	if ours.Panic != "" {
		r.t.Errorf("%v crashes the state machine: %s", cmd, ours.Panic)
	}
	from, to := state.FormatOf(r.kv), cmd.GetHousekeeping().GetFormat()
	tr := trial{Step{r.unsent, encoded}, sample{kindOf(cmd), max(from, to), ours.Status}, ours, varied}
	r.trials, r.unsent = append(r.trials, tr), nil
	return tr
}

// withVersionAtMost returns writes with the state version that they set, if any, lowered to last.
func withVersionAtMost(last uint32, writes []Write) []Write {
	writes = slices.Clone(writes)
	for i := range writes {
		kv := state.NewMem()
		if write(kv, writes[i:i+1]); state.FormatOf(kv) > last {
			writes[i].Value = binary.BigEndian.AppendUint64(nil, uint64(last))
		}
	}
	return writes
}

// replayLog replays a log in a cluster that starts at state version first and stays at or below
// last, and then tries each upgrade. varied holds the tests whose commands have been varied.
func replayLog(t *testing.T, log []entry, first, last uint32, varied map[sample]map[string]bool) []trial {
	r := &replay{t: t, kv: state.NewMem()}
	r.write(r.try(raise(first), "").ours.Writes)
	for _, e := range log {
		r.write(withVersionAtMost(last, e.Direct))
		cmd := &pb.Command{}
		check(t, proto.Unmarshal(e.Command, cmd))
		if op := cmd.GetHousekeeping(); op != nil {
			op.Format = min(op.Format, last)
		}
		tr := r.try(cmd, "")
		if varied[tr.sample] == nil {
			varied[tr.sample] = map[string]bool{}
		}
		if tests := varied[tr.sample]; len(tests) < variedPerCase && !tests[e.Test] {
			tests[e.Test] = true
			vary(cmd.ProtoReflect(), func(f protoreflect.FieldDescriptor) { r.try(cmd, nameOf(f)) })
		}
		r.write(tr.ours.Writes)
	}
	for to := state.FormatOf(r.kv) + 1; to <= state.Format; to++ {
		r.try(raise(to), "")
	}
	return r.trials
}

// lastReleased is the newest state version that a release knows.
var lastReleased = release.Latest.StateVersion

// Tests run at the newest state version, and a restored state reaches a log only as direct writes.
func TestLastReleaseGetsDirectWrites(t *testing.T) {
	r := &replay{t: t, kv: state.NewMem()}
	direct := append(r.try(raise(state.Format), "").ours.Writes, Write{Key: []byte("\xffdirect")})
	tr := replayLog(t, []entry{{Version: state.Format, Direct: direct}}, lastReleased, lastReleased, map[sample]map[string]bool{})[1]
	if write(r.kv, tr.Before); r.kv.Get([]byte("\xffdirect")) == nil || tr.version != lastReleased {
		t.Errorf("the command is replayed at state version %d, after %v", tr.version, tr.Before)
	}
}
