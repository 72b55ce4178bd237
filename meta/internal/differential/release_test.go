// This file runs the state machine of a release in a process of its own.

package differential

import (
	"encoding/gob"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/cairnstore/cairn/chaos/rig/release"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

type replayer struct {
	release.Release
	command protoreflect.MessageDescriptor // pb.Command, as the release defines it
	to      *gob.Encoder
	from    *gob.Decoder
}

func startReplayer(t *testing.T, r release.Release) *replayer {
	program := filepath.Join(t.TempDir(), "replayer")
	err := r.Build(program, overlay(t, map[string]string{"meta/internal/differential/step.go": "step.go", "meta/replayer/main.go": "testdata/replayer/main.go"}), "./meta/replayer")
	if errors.Is(err, release.ErrNoHistory) {
		testenv.Missing(t, "the git history: %v", err)
	}
	check(t, err)
	cmd := exec.Command(program)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	check(t, err)
	out, err := cmd.StdoutPipe()
	check(t, err)
	check(t, cmd.Start())
	t.Cleanup(func() { check(t, errors.Join(in.Close(), cmd.Wait())) })
	return &replayer{r, commandOf(t, program), gob.NewEncoder(in), gob.NewDecoder(out)}
}

func commandOf(t *testing.T, program string) protoreflect.MessageDescriptor {
	encoded, err := exec.Command(program, "schema").Output()
	check(t, err)
	set := &descriptorpb.FileDescriptorSet{}
	check(t, proto.Unmarshal(encoded, set))
	files, err := protodesc.NewFiles(set)
	check(t, err)
	found, err := files.FindDescriptorByName(command.FullName())
	check(t, err)
	return found.(protoreflect.MessageDescriptor)
}

func (r *replayer) replay(t *testing.T, steps []Step) (outcomes []Outcome) {
	check(t, r.to.Encode(steps))
	check(t, r.from.Decode(&outcomes))
	return outcomes
}
