package machine

import (
	"bytes"
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/vmhook/qmp"
)

func TestEveryRunStateIsJudged(t *testing.T) {
	for state := range strings.FieldsSeq(`running debug inmigrate internal-error io-error paused postmigrate prelaunch finish-migrate
		restore-vm save-vm shutdown suspended watchdog guest-panicked colo not-invented-yet`) {
		m, s := &Machine{state: state, client: &qmp.Client{}}, Status{State: state}
		m.judge(&s)
		fatal := slices.Contains([]string{"internal-error", "watchdog", "guest-panicked"}, state)
		if s.Crashed != fatal || s.Stalled != (!fatal && state != "running") || (s.Detail == "") != (state == "running") {
			t.Errorf("%s: %+v", state, s)
		}
	}
}

// A VM of an earlier release can suspend to RAM.
func TestResumeWakesASuspendedGuest(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	dir := shortDir(t)
	disk := newExport(t, dir, 1<<20)
	sleeper := guest.Sector{0xb0, '@', 0xba, 0xf8, 0x03, 0xee, 0xba, 0x04, 0x06, 0xb8, 0x00, 0x24, 0xef, 0xf4, 0xeb, 0xfd} // out COM1,'@'; enter S3; halt
	if err := sleeper.WriteImage(disk.file); err != nil {
		t.Fatal(err)
	}
	m, err := Start(ctx, Spec{Name: "m", CPUs: 1, MemoryBytes: memoryMin, Dir: filepath.Join(dir, "vm"), Accel: Accel{Name: "tcg"}, Disks: []Disk{{Name: "v", URI: disk.uri()}}})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Release()
	defer func() { _ = m.Stop(ctx, true) }()
	await(t, ctx, "it sleeps", func() bool { s := m.Status(); return s.State == "suspended" && s.Stalled })
	if err := m.Resume(ctx); err != nil {
		t.Fatal(err)
	}
	await(t, ctx, "it wakes", func() bool { // it has left no address to resume at, so it boots again
		said, _ := os.ReadFile(m.Status().Log)
		return bytes.Count(said, []byte("@")) == 2
	})
}

func TestLayoutOfVersion5(t *testing.T) {
	var l Layout
	err := json.Unmarshal([]byte(`{"version":5,"cpu_flags":["+ssbd","-hle"],"supervised":true,"cpu_vendor":"AuthenticAMD"}`), &l)
	if args := l.deviceArgs(); err != nil || l.cpuFlags() != ",ssbd=on,hle=off,vendor=AuthenticAMD" || !slices.Contains(args, "pvpanic") || !slices.Contains(args, "ICH9-LPC.disable_s3=1") {
		t.Errorf("%q, %v, %v", l.cpuFlags(), args, err)
	}
}

func TestOnlyVirtioDisksOfNewVMsHavePhysicalBlocks(t *testing.T) {
	size := func(d Disk, isNew bool) any {
		return d.device(Layout{Version: 5, Supervised: isNew})["physical_block_size"]
	}
	if virtio, old, sata := size(Disk{}, true), size(Disk{}, false), size(Disk{SATA: true}, true); virtio != 4096 || old != nil || sata != nil {
		t.Errorf("a virtio disk has %v, one of an older VM %v, and a SATA disk %v", virtio, old, sata)
	}
}

func TestCrashesThatKeepQEMUAreRecorded(t *testing.T) {
	for event, want := range map[string]string{"WATCHDOG": "watchdog", "GUEST_CRASHLOADED": "crash dump"} {
		m := &Machine{}
		if err := m.event(qmp.Event{Name: event}); err != nil || !strings.Contains(m.recovery, want) {
			t.Errorf("%s: %q, %v", event, m.recovery, err)
		}
	}
}
