package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/vmhook/cage"
)

// recordFromEarlierBoot returns a directory with the record of a machine "a" that a reboot has ended.
func recordFromEarlierBoot(t *testing.T, spec string) (dir string) {
	dir = t.TempDir()
	must(t, os.Mkdir(filepath.Join(dir, "a"), 0o700))
	must(t, os.WriteFile(filepath.Join(dir, "a", "machine.json"), []byte(`{"version": 1, "spec": `+spec+`, "pid": 1, "boot_id": "an older one"}`), 0o600))
	return dir
}

// Every host process reports the exit of a machine, until one of them has handled it.
func TestAdoptReportsExitUntilForgotten(t *testing.T) {
	dir := recordFromEarlierBoot(t, `{"Name": "a"}`)
	for i, want := range [][]string{{Rebooted}, {Rebooted}, nil} {
		var told []string
		a := New(Config{Dir: dir, OnExit: func(_, why string) { told = append(told, why) }})
		if _, err := a.Adopt(t.Context()); err != nil || !slices.Equal(told, want) {
			t.Errorf("process %d is told %q: %v", i, told, err)
		}
		if i == 1 {
			a.Forget("a")
		}
		a.Close()
	}
}

// The VM may be running again by the time that its exit has been handled.
func TestForgetSparesNewerMachine(t *testing.T) {
	ctx := testContext(t)
	x := newExports(t, "v")
	must(t, os.Rename(recordFromEarlierBoot(t, `{"Name": "a"}`), filepath.Join(x.dir, "vm")))
	f := fixtureWith(t, x, nil)
	f.cfg.OnExit = nil // the exit is not handled yet
	_, err := f.Adopt(ctx)
	must(t, err)
	must(t, f.Start(ctx, vmOf("a", "v")))
	f.Forget("a")
	_, err = os.Stat(filepath.Join(x.dir, "vm", "a", "machine.json"))
	must(t, err)
}

// A host removes the cgroups of a machine that exited while the host process was down.
func TestForgetRemovesCgroups(t *testing.T) {
	testenv.Root(t)
	const uid = 2100999001
	if err := cage.TryLimits(uid); err != nil {
		testenv.Missing(t, "writable cgroups (%v)", err)
	}
	must(t, cage.Limit(uid, nil, cage.Limits{MemoryBytes: 1 << 30, Tasks: 1, CPUs: 1}))
	t.Cleanup(func() { must(t, cage.Unlimit(uid)) })
	groups := func() []string {
		v1, _ := filepath.Glob(fmt.Sprint("/sys/fs/cgroup/*/cairn-vms/cairn-vm-", uid))
		v2, _ := filepath.Glob(fmt.Sprint("/sys/fs/cgroup/cairn-vms/cairn-vm-", uid))
		return append(v1, v2...)
	}
	before := groups()
	a := New(Config{Dir: recordFromEarlierBoot(t, fmt.Sprintf(`{"Name": "a", "Cage": {"UID": %d}}`, uid))})
	defer a.Close()
	_, err := a.Adopt(t.Context())
	must(t, err)
	if a.Forget("a"); len(before) == 0 || len(groups()) > 0 {
		t.Errorf("of %v, %v are left", before, groups())
	}
}
