package kube

import (
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// A scenario starts without claims, and must leave nothing behind.
type scenario struct {
	name string
	run  func(rig)
}

func TestLongKubernetes(t *testing.T) {
	play(t, []scenario{
		{"Locality", rig.locality},
		{"Resize", rig.resize},
		{"SnapshotAndRestore", rig.snapshotAndRestore},
		{"AttributesClass", rig.attributesClass},
		{"SmallXFS", rig.smallXFS},
		{"ExistingVolume", rig.existingVolume},
		{"Undelete", rig.undelete},
		{"Clones", rig.clones},
	})
}

func TestLongKubernetesDriverFailures(t *testing.T) {
	play(t, []scenario{{"RestartPods", rig.restartPods}, {"InterruptedCalls", rig.interruptedCalls}})
}

func TestLongKubernetesNodeFailures(t *testing.T) {
	play(t, []scenario{{"Reboot", rig.reboot}, {"OutOfService", rig.outOfService}})
}

// play runs scenarios on one cluster. A process can start only one, so each caller has its own suite.
func play(t *testing.T, scenarios []scenario) {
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
