package machine

import (
	"slices"
	"testing"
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
