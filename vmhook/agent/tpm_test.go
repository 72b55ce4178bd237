package agent

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// cutVolume accepts the given number of blocks of a write and then fails.
type cutVolume struct {
	data   []byte
	blocks int
}

func (v *cutVolume) ReadAt(p []byte, off int64) (int, error) { return copy(p, v.data[off:]), nil }
func (v *cutVolume) Flush() error                            { return nil }

func (v *cutVolume) WriteAt(p []byte, off int64) (int, error) {
	n := copy(v.data[off:], p[:min(len(p), v.blocks*ids.BlockSize)])
	if n < len(p) {
		return n, errors.New("the power is off")
	}
	return n, nil
}

// A write that is interrupted at any block leaves the previous state, even if it is the first
// write.
func TestTPMStateSurvivesTornWrite(t *testing.T) {
	v := &cutVolume{data: make([]byte, TPMVolumeBytes)}
	var before []byte
	for _, b := range []byte("abc") {
		state := bytes.Repeat([]byte{b}, 2*ids.BlockSize+1)
		for v.blocks = 0; writeTPM(v, state) != nil && v.blocks < 3; v.blocks++ {
			if is, _, err := readTPM(v); err != nil || !bytes.Equal(is, before) {
				t.Fatalf("%c, cut after %d blocks: %.8q, %v", b, v.blocks, is, err)
			}
		}
		if is, _, err := readTPM(v); err != nil || !bytes.Equal(is, state) {
			t.Fatalf("%c: %.8q, %v", b, is, err)
		}
		before = state
	}
	v.data[tpmHead]++
	v.data[tpmHalf+tpmHead]++
	if _, _, err := readTPM(v); !errors.Is(err, status.Corrupt) {
		t.Errorf("a damaged volume is taken for a new one: %v", err)
	}
}

// A TPM outlives the host process, keeps its state across a stop and start, and leaves nothing on
// the host.
func TestTPMStatePersistsInVolume(t *testing.T) {
	testenv.Programs(t, "swtpm")
	ctx := testContext(t)
	x := newExports(t, "a", "t")
	vm := vmOf("vm", "a", "t")
	vm.Roles = map[string]string{"t": "tpm"}
	file, dir := filepath.Join(x.dir, "disks", "t"), filepath.Join(x.dir, "vm", "vm", "tpm")
	kept := func() []byte {
		data, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		state, _, err := readTPM(bytes.NewReader(data))
		if err != nil {
			t.Fatal(err)
		}
		return state
	}
	first := newFixture(t, x)
	first.cfg.RelayTPM = func() bool { return true }
	if err := first.Start(ctx, vm); err != nil {
		t.Fatal(err)
	}
	await(t, "the new TPM's keys are in its volume", func() bool { return len(kept()) > 0 })
	keys := kept()
	first.Close()

	if err := os.WriteFile(file, make([]byte, TPMVolumeBytes), 0o600); err != nil { // as if that process had not saved it yet
		t.Fatal(err)
	}
	second := newFixture(t, x)
	second.cfg.RelayTPM = first.cfg.RelayTPM
	if _, err := second.Adopt(ctx); err != nil {
		t.Fatal(err)
	}
	for run := range 2 {
		if err := second.Stop(ctx, "vm", true); err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(kept(), keys) {
			t.Errorf("after run %d the TPM has other keys", run)
		}
		if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("its folder stays: %v", err)
		}
		if err := second.Start(ctx, vm); err != nil {
			t.Fatal(err)
		}
	}
}

// A snapshot does not wait for the periodic save: when SaveTPM returns, the volume has the state.
func TestSaveTPMWritesAtOnce(t *testing.T) {
	testenv.Programs(t, "swtpm")
	ctx := testContext(t)
	x := newExports(t, "a", "t")
	vm := vmOf("vm", "a", "t")
	vm.Roles, vm.Desired = map[string]string{"t": "tpm"}, "paused" // so that only the test changes the state
	f := newFixture(t, x)
	if err := f.Start(ctx, vm); err != nil {
		t.Fatal(err)
	}
	for _, state := range []string{"one", "two", "three"} {
		if err := errors.Join(os.WriteFile(filepath.Join(x.dir, "vm", "vm", "tpm", "tpm2-00.permall"), []byte(state), 0o600), f.SaveTPM(ctx, "t")); err != nil {
			t.Fatal(err)
		}
		data, err := os.ReadFile(filepath.Join(x.dir, "disks", "t"))
		if err != nil {
			t.Fatal(err)
		}
		if is, _, err := readTPM(bytes.NewReader(data)); err != nil || string(is) != state {
			t.Errorf("the volume has %.20q, not %q: %v", is, state, err)
		}
	}
	if err := f.SaveTPM(ctx, "a"); err != nil {
		t.Errorf("a disk: %v", err)
	}
}

// A QEMU that exits before connecting to its TPM leaves no swtpm process behind.
func TestTPMIsStoppedAfterFailedStart(t *testing.T) {
	testenv.Programs(t, "swtpm")
	x := newExports(t, "t")
	vm := vmOf("vm", "nowhere", "t")
	vm.Roles = map[string]string{"t": "tpm"}
	f := newFixture(t, x)
	f.cfg.QEMU = "false"
	if err := f.Start(testContext(t), vm); err == nil || !strings.Contains(err.Error(), "QEMU") {
		t.Fatalf("the start: %v", err)
	}
	dirs, err := filepath.Glob("/proc/[0-9]*/cwd")
	if err != nil {
		t.Fatal(err)
	}
	for _, link := range dirs {
		if dir, _ := os.Readlink(link); strings.HasPrefix(dir, x.dir) { // most belong to other processes and may be unreadable
			t.Errorf("%s works in %s", filepath.Dir(link), dir)
		}
	}
}
