package storm

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/storm/remote"
)

// failsOnDemand is a program that fails while the cluster's directory has the file "fail".
const failsOnDemand = `load exec echo ran && test ! -e "$CAIRN_CHAOS_DIR/../../fail"; verify exec true; patience 20s`

// awaitRuns returns when a run that has begun after the call is over.
func (f *fakeCluster) awaitRuns() (err error) {
	for n := 0; n < 3 && err == nil; n++ {
		err = f.own.awaitProgress(f.ctx)
	}
	return err
}

// Disks cache writes for a while before a power cut. The program must write meanwhile, or it has nothing to lose.
func TestProgramRunsUntilThePowerIsCut(t *testing.T) {
	t.Parallel()
	f := newFakeCluster(t, failsOnDemand)
	f.must(f.startWorkload(f.ctx))
	down, up := f.own.outage()
	f.write("fail", "")
	f.must(f.awaitRuns())
	down()
	f.must(os.Remove(filepath.Join(f.dir, "fail")))
	up()
	f.must(f.own.finish(f.ctx))
	if out := f.own.halt(); strings.Count(out, "--- verify exec") != 2 {
		t.Errorf("the data was not checked after the outage and at the end:\n%s", out)
	}
}

// The program's own volume stays attached while the volume under test moves, so the move excuses no failure.
func TestProgramFailsDuringAMove(t *testing.T) {
	t.Parallel()
	f := newFakeCluster(t, failsOnDemand)
	f.must(f.startWorkload(f.ctx))
	f.must(syscall.Mkfifo(filepath.Join(f.dir, "gate"), 0o600))
	f.answer("volume attach", `[ $3 != v ] || cat gate`)
	moved := make(chan error)
	go func() { moved <- f.rig.reattach(t.Context(), fault.Move, "host-2") }()
	gate, err := os.OpenFile(filepath.Join(f.dir, "gate"), os.O_WRONLY, 0) // returns once the command runs
	f.must(err)
	f.write("fail", "")
	_ = f.awaitRuns() // the failure ends the wait
	failure := context.Cause(f.ctx)
	f.must(errors.Join(gate.Close(), <-moved))
	if guaranteeOf(failure) != ownGuarantee {
		t.Errorf("the run has ended with %v", failure)
	}
}

func TestInterruptedRunRemovesTheProgramsVolume(t *testing.T) {
	t.Parallel()
	f := newFakeCluster(t, "load exec true")
	const agent = `read request; echo '{"nodes":[{"kind":"host","name":"host-9"}]}'`
	machines, err := remote.Reach(f.ctx, remote.Config{Via: []string{"sh", "-c", agent}, Machines: []string{"m"}}, f.dir)
	f.must(err)
	f.rig.remote = &remoteCluster{machines, f.rig}
	f.must(f.startWorkload(f.ctx))
	f.own.halt()
	f.must(f.end(f.ctx, context.Canceled))
	calls, err := os.ReadFile(filepath.Join(f.dir, "calls"))
	if err != nil || !strings.Contains(string(calls), "volume rm exec-1 ") || !strings.Contains(string(calls), "volume rm v ") {
		t.Errorf("%v:\n%s", err, calls)
	}
}

func TestProgramsLastLineIsEnded(t *testing.T) {
	f, talk := newFakeCluster(t, "load exec printf words && false"), new(strings.Builder)
	f.cfg.Talk = talk
	err := f.program()
	f.x.Output = f.own.halt()
	if f.blame(f.x, err, nil); !strings.HasSuffix(talk.String(), "\nwords\n") {
		t.Errorf("%q", talk)
	}
}
