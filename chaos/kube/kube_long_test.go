package kube

import (
	"testing"

	"github.com/cairnstore/cairn/chaos/testenv"
)

// The scenarios share one cluster. Each starts without claims, and must leave nothing behind.
var scenarios = []struct {
	name string
	run  func(rig)
}{
	{"Locality", rig.locality},
	{"Resize", rig.resize},
	{"SnapshotAndRestore", rig.snapshotAndRestore},
	{"AttributesClass", rig.attributesClass},
	{"SmallXFS", rig.smallXFS},
	{"ExistingVolume", rig.existingVolume},
	{"Undelete", rig.undelete},
	{"RestartPods", rig.restartPods},
	{"InterruptedCalls", rig.interruptedCalls},
	{"Clones", rig.clones},
	{"Reboot", rig.reboot},
	{"OutOfService", rig.outOfService},
}

func TestLongKubernetes(t *testing.T) {
	testenv.Long(t)
	r := startRig(t)
	step := func(t *testing.T, run func(rig)) {
		r := r.forTest(t)
		defer func() {
			if t.Failed() {
				r.describe()
			}
		}()
		run(r)
	}
	step(t, rig.install)
	for _, s := range scenarios {
		passed := t.Run(s.name, func(t *testing.T) {
			step(t, func(r rig) {
				s.run(r)
				r.deleteAll()
			})
		})
		if !passed {
			return // it may have left a node down, or objects that cannot be deleted
		}
	}
}
