package agent

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// A machine from a host of the second release keeps the machine type of its QEMU on a newer one.
func TestOfferOfOlderHost(t *testing.T) {
	here := &pb.HostPlatform{QemuVersion: "10.0.2", Accelerator: "kvm", MachineTypes: []string{"pc-q35-10.0", "pc-q35-7.2"}, HostCpu: "cpu"}
	tail, err := featuresTail("kvm", machine.Layout{Version: 3})
	must(t, err)
	const debian = "QEMU emulator version 7.2.22 (Debian 1:7.2+dfsg-7+deb12u18+b3), "
	for features, want := range map[string]string{
		debian + "kvm" + tail: "",
		debian + "kvm, with ports for its disks 01234567 89abcdef": "different CPU",
		debian + "tcg, with ports for its disks":                   "accelerator",
		"QEMU emulator version 10.1.0, kvm" + tail:                 "older",
	} {
		m, text, err := fromFeatures(&pb.ReceiveVMRequest{Features: features, Layout: []byte(`{"version":3,"ports":8,"slots":[0]}`)}, here)
		must(t, err)
		var l machine.Layout
		must(t, json.Unmarshal(text, &l))
		if got := state.MigrationObstacle(m, here); (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", features, got, want)
		} else if want == "" && (l.MachineType != "pc-q35-7.2" || l.Ports != 8) {
			t.Errorf("the target has the layout %+v", l)
		}
	}
	if _, _, err := fromFeatures(&pb.ReceiveVMRequest{Features: "something else"}, here); err == nil {
		t.Error("an unknown description is accepted")
	}
}

// An older host builds the newest machine type of its QEMU, with the layout of its release.
func TestOnlyUnpinnedMachinesAreLegacy(t *testing.T) {
	for _, c := range []struct {
		l    machine.Layout
		want bool
	}{
		{machine.Layout{Version: 3}, true},
		{machine.Layout{Version: 3, MachineType: "pc-q35-10.0"}, true},
		{machine.Layout{Version: 3, MachineType: "pc-q35-7.2"}, false},
		{machine.Layout{Version: 4, MachineType: "pc-q35-10.0"}, false},
	} {
		if got := describe("m", "10.0.2", "tcg", c.l, nil).Legacy; got != c.want {
			t.Errorf("%+v: %v", c.l, got)
		}
	}
}

// A host process that starts during a migration repeats it, while QEMU may still wait for its disks.
func TestOfferOfSilentAdoptedMachine(t *testing.T) {
	ctx, x := testContext(t), newExports(t, "a")
	first, v := fixtureWith(t, x, nil), vmOf("m", "a")
	v.Hardware = &pb.VMHardware{Uuid: "00000000-0000-8000-8000-000000000001", MachineType: first.Platform(ctx).MachineTypes[0], Queues: 1}
	must(t, first.Start(ctx, v))
	pid := first.List()[0].PID
	first.Close()
	must(t, syscall.Kill(pid, syscall.SIGSTOP))
	f := fixtureWith(t, x, nil)
	_, err := f.Adopt(ctx)
	must(t, err)
	over, cancel := context.WithCancel(ctx)
	cancel()
	if _, err := f.Offer(over, "m"); !errors.Is(err, status.Timeout) {
		t.Errorf("while QEMU is silent: %v", err)
	}
	must(t, syscall.Kill(pid, syscall.SIGCONT))
	if offer, err := f.Offer(ctx, "m"); err != nil || offer.Running.QemuVersion == "" {
		t.Errorf("once it answers: %v, %v", offer, err)
	}
}
