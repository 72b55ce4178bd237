package agent

import (
	"context"
	"errors"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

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
