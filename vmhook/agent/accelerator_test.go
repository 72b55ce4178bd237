package agent

import (
	"bytes"
	"context"
	"testing"
	"testing/synctest"

	"github.com/cairnstore/cairn/meta/cpuspec"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/vmhook/kvm"
)

func TestFailedProbeIsRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, probes := New(Config{QEMU: "/nonexistent"}), 0
		defer a.Close()
		a.accel.probe = func(context.Context) kvm.Result {
			probes++
			return kvm.Result{Usable: probes == 10, Why: "no module"}
		}
		if why := a.WithoutKVM(true); why != "no module" {
			t.Errorf("at first: %q", why)
		}
		if a.awaitKVM(t.Context()); a.WithoutKVM(true) != "" || a.accel.get().Name != "kvm" || probes != 10 {
			t.Errorf("%v after %d probes", a.accel.get(), probes)
		}
	})
}

func TestGuestKeepsItsVendorAcrossVendors(t *testing.T) {
	layout := []byte(`{"cpu_model":"Westmere"}`)
	for _, from := range []string{cpuspec.Intel, cpuspec.AMD} {
		m, next, err := acrossVendors(&pb.RunningVM{Accelerator: "kvm", HostCpu: from + "-6-85-0"}, layout)
		if layout = next; err != nil || m.HostCpu != "" || !bytes.Contains(layout, []byte(`"cpu_vendor":"GenuineIntel"`)) {
			t.Errorf("from %s: %v, %s, %v", from, m, layout, err)
		}
	}
}
