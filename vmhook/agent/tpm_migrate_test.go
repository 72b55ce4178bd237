package agent

import (
	"bytes"
	"context"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// The source cannot reach the TPM's volume, as after the handover, while the firmware waits for a response. The
// guest may have that response only where the volume has its change.
func TestMigrationCarriesAWaitingTPMCommand(t *testing.T) {
	testenv.Programs(t, "swtpm")
	for _, lands := range []bool{true, false} {
		ctx, vm := testContext(t), vmOf("vm", "a", "t")
		vm.Roles = map[string]string{"t": "tpm"}
		from, to := fixtureWith(t, newExports(t, "a", "t"), nil), fixtureWith(t, newExports(t, "a", "t"), nil)
		from.cfg.RelayTPM, to.cfg.RelayTPM = func() bool { return true }, func() bool { return true }
		from.cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", addr)
		}
		to.cfg.Listen = func() ([]net.Listener, string, error) {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			must(t, err)
			return []net.Listener{l}, l.Addr().String(), nil
		}
		must(t, from.Start(ctx, vm))
		must(t, from.SaveTPM(ctx, "t"))
		e, err := from.find(ctx, "vm")
		must(t, err)
		before, err := e.m.TPMState()
		must(t, err)
		from.x.size(t, "t", 0)
		must(t, from.Resume(ctx, "vm"))
		await(t, "the firmware changes the TPM", func() bool {
			now, err := e.m.TPMState()
			return err == nil && len(now) > 0 && !bytes.Equal(now, before)
		})

		offer, err := from.Offer(ctx, "vm")
		must(t, err)
		layout, err := to.Accept(ctx, offer, "host-2")
		must(t, err)
		in, err := to.Receive(ctx, offer.Vm, "host-1", []uint64{1 << 20, 1 << 20}, layout)
		must(t, err)
		must(t, from.Send(ctx, "vm", in, 0))
		must(t, from.Finish(ctx, "vm"))
		must(t, to.Arrive(ctx, "vm"))
		runs := to
		if lands {
			must(t, to.Land(ctx, "vm"))
		} else {
			must(t, to.Abandon(ctx, "vm"))
			from.x.size(t, "t", 1<<20)
			must(t, from.GoBack(ctx, "vm"))
			runs = from
		}
		data, err := os.ReadFile(filepath.Join(runs.x.dir, "disks", "t"))
		must(t, err)
		if state, _, err := readTPM(bytes.NewReader(data)); err != nil || len(state) == 0 || bytes.Equal(state, before) {
			t.Errorf("landed %v: the guest runs before its volume has the change: %v", lands, err)
		}
		if !lands {
			await(t, "the guest runs", func() bool { return e.m.Status().State == "running" })
			if _ = from.Finish(ctx, "vm"); e.tpmLeaves() {
				t.Error("after an outdated Finish, the TPM of a running guest is not saved")
			}
		}
	}
}
