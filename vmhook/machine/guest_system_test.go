package machine

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/vmhook/kvm"
)

func TestClockStartsInTheGuestsTimezone(t *testing.T) {
	host := time.FixedZone("host", -5*3600)
	for _, c := range []struct {
		guest Guest
		month time.Month
		want  string
	}{
		{Guest{}, time.January, ""},
		{Guest{Timezone: "Europe/Paris"}, time.January, "-rtc base=2030-01-01T18:00:00"},
		{Guest{Timezone: "Europe/Paris"}, time.July, "-rtc base=2030-07-01T19:00:00"},
		{Guest{Windows: true}, time.July, "-rtc base=2030-07-01T17:00:00,driftfix=slew -machine hpet=off"},
	} {
		args, err := (&Spec{Guest: c.guest}).guestArgs(time.Date(2030, c.month, 1, 12, 0, 0, 0, host))
		if got := strings.Join(args, " "); got != c.want || err != nil {
			t.Errorf("%+v: %q, %v; want %q", c.guest, got, err, c.want)
		}
	}
	for _, name := range []string{"Local", "Mars/Olympus", "../../etc/localtime"} {
		if _, err := LoadTimezone(name); err == nil {
			t.Errorf("%s is a time zone", name)
		}
	}
}

func TestWindowsProfileStarts(t *testing.T) { startWindowsProfile(t, "tcg") }

// The guest does not run, so even a KVM that cannot run guests shows whether QEMU takes the options.
func TestWindowsProfileStartsUnderKVM(t *testing.T) {
	if err := unix.Access("/dev/kvm", unix.R_OK|unix.W_OK); err != nil {
		testenv.Missing(t, "KVM (/dev/kvm: %v)", err)
	}
	startWindowsProfile(t, "kvm")
}

func startWindowsProfile(t *testing.T, accel string) {
	const generationID = "00112233-4455-6677-8899-aabbccddeeff"
	ctx, dir := t.Context(), shortDir(t)
	m, err := Start(ctx, Spec{Name: "win", CPUs: 1, MemoryBytes: memoryMin, Dir: filepath.Join(dir, "vm"), Paused: true, Accel: Accel{Name: accel},
		Disks: []Disk{{Name: "c", URI: newExport(t, dir, 1<<20).uri()}},
		Guest: Guest{Windows: true, Timezone: "Asia/Tokyo", GenerationID: generationID}})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := m.Stop(ctx, true); err != nil {
			t.Error(err)
		}
		m.Release()
	}()
	var generation struct{ GUID string }
	if err := m.do(ctx, "query-vm-generation-id", nil, &generation); err != nil || generation.GUID != generationID {
		t.Errorf("generation ID %q, %v", generation.GUID, err)
	}
	if is := enlightened(t, m); is != (accel == "kvm" && kvm.HasHyperV()) {
		t.Errorf("enlightened: %v", is)
	}
}

// A migration target has the enlightenments of its source, whatever its own host offers.
func TestEnlightenmentsFollowTheLayout(t *testing.T) {
	for _, source := range []bool{false, true} {
		s := &Spec{Name: "win", CPUs: 1, Incoming: true, Accel: Accel{Name: "kvm"}, Guest: Guest{Windows: true}, Layout: Layout{Version: 3, Enlightened: source}}
		if err := s.assignLayout(); err != nil {
			t.Fatal(err)
		}
		if args, err := argv(s, files{}, s.Accel, false); err != nil || slices.Contains(args, "max"+enlightenments) != source {
			t.Errorf("the source is enlightened: %v; the target has %q, %v", source, args, err)
		}
	}
}

func enlightened(t *testing.T, m *Machine) (is bool) {
	t.Helper()
	var cpus []struct {
		Path string `json:"qom-path"`
	}
	err := m.do(t.Context(), "query-cpus-fast", nil, &cpus)
	if err == nil {
		err = m.do(t.Context(), "qom-get", object{"path": cpus[0].Path, "property": "hv-stimer"}, &is)
	}
	if err != nil {
		t.Error(err)
	}
	return is
}
