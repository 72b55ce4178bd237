package machine

import (
	"errors"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A machine that has migrated from another host can migrate on to a third.
func TestLayoutSurvivesRepeatedMigration(t *testing.T) {
	s := Spec{Name: "m", CPUs: 1, Disks: []Disk{{Name: "a"}, {Name: "b"}}}
	for range 3 {
		if err := s.assignLayout(); err != nil {
			t.Fatal(err)
		}
		s.Layout.MachineType, s.Layout.Queues = "pc-q35-7.2", 1 // there is no QEMU to ask
		m := &Machine{spec: s, rec: record{Spec: s}}
		l, err := m.Layout(t.Context())
		if err != nil || !slices.Equal(l.Slots, []int{0, 1}) {
			t.Errorf("its disks are in slots %v: %v", l.Slots, err)
		}
		s = Spec{Name: "m", CPUs: 1, Incoming: true, Layout: l, Disks: []Disk{{Name: "a"}, {Name: "b"}}}
	}
}

// An older leader stores whatever hardware a caller sends.
func TestLayoutBoundsQueues(t *testing.T) {
	s := Spec{Name: "m", CPUs: 1, Layout: LayoutFor(&pb.VMHardware{Uuid: "0f1e2d3c-4b5a-8978-8796-a5b4c3d2e1f0", Queues: state.MaxQueues})}
	if err := s.assignLayout(); err != nil {
		t.Error(err)
	}
	s.Layout.Queues++
	if err := s.assignLayout(); !errors.Is(err, status.Invalid) {
		t.Errorf("with %d queues: %v", s.Layout.Queues, err)
	}
	s = Spec{Name: "m", CPUs: 32, Incoming: true, Layout: Layout{Version: 3, Queues: 32}}
	if err := s.assignLayout(); err != nil {
		t.Errorf("a large machine of an earlier release cannot arrive: %v", err)
	}
}
