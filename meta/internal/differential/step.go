// Package differential tests that this version and the latest release make the same metadata state from
// the same log, so that they can share a cluster. Fixtures hold the logs of earlier state versions.
//
// The logs are recorded from the tests of meta/state and meta/leader, and varied field by field.
// This file is also compiled with the release, so it uses only what that has.
package differential

import (
	"bufio"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"runtime/debug"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// A Write is one change of the state.
type Write struct {
	Key, Value []byte
	Deleted    bool
}

// A Step is a log entry, with the writes that lead from the state before the previous step to the
// state before this one. Every binary thus starts each step from the same state, and one difference
// does not cause others.
type Step struct {
	Before  []Write
	Command []byte
}

// An Outcome is what one binary makes of a step.
type Outcome struct {
	Hash     uint64 // the change of the hash that nodes compare, which omits message texts
	Admitted bool   // whether the binary, as the leader, would log the command at this state version
	Status   uint32
	Detail   string
	Writes   []Write
	Panic    string // the stack trace, if the command has crashed the state machine
}

func write(kv state.KV, writes []Write) {
	for _, w := range writes {
		if w.Deleted {
			kv.Delete(w.Key)
		} else {
			kv.Set(w.Key, append([]byte{}, w.Value...)) // gob decodes an empty value as nil
		}
	}
}

// try applies an encoded command without changing kv.
func try(kv state.KV, command []byte) (out Outcome, _ error) {
	cmd, over := &pb.Command{}, state.NewOverlay(kv)
	if err := proto.Unmarshal(command, cmd); err != nil {
		return Outcome{}, err
	}
	defer func() {
		if cause := recover(); cause != nil {
			out.Panic = fmt.Sprintf("%v\n%s", cause, debug.Stack())
		}
	}()
	out.Admitted = state.CheckFormat(kv, cmd) == nil
	res := state.Apply(over, cmd)
	var texts uint64
	all := over.Sum(func(k, old, val []byte) {
		texts += state.HashWords(k, val) - state.HashWords(k, old)
		out.Writes = append(out.Writes, Write{k, val, val == nil})
	})
	out.Hash, out.Status, out.Detail = all-texts, res.Status, res.Detail
	return out, nil
}

// Serve reads logs until r ends, replays each from an empty state, and replies with its outcomes.
func Serve(r io.Reader, w io.Writer) error {
	for dec, enc := gob.NewDecoder(bufio.NewReader(r)), gob.NewEncoder(w); ; {
		var steps []Step
		err := dec.Decode(&steps)
		if errors.Is(err, io.EOF) {
			return nil
		}
		kv, outcomes := state.NewMem(), make([]Outcome, len(steps))
		for i := 0; i < len(steps) && err == nil; i++ {
			write(kv, steps[i].Before)
			outcomes[i], err = try(kv, steps[i].Command)
		}
		if err == nil {
			err = enc.Encode(outcomes)
		}
		if err != nil {
			return err
		}
	}
}
