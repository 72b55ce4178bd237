package agent

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// A host process dies after it has recorded a disk and a disc, and before QEMU has them.
func TestChangeFinishesInterruptedHotPlug(t *testing.T) {
	ctx := testContext(t)
	x := newExports(t, "a", "disk", "disc")
	first := fixtureWith(t, x, nil)
	v := vmOf("vm", "a")
	v.Sata = []*pb.SATADevice{{Cdrom: true}}
	must(t, first.Start(ctx, v))
	e, err := first.find(ctx, "vm")
	must(t, err)
	spec := e.m.Spec()
	first.Close()

	v.Disks, v.Roles, v.Sata[0].Volume = []string{"disk", "disc"}, map[string]string{"disc": string(machine.CDROM)}, "disc"
	disk, disc := diskOf(v, "disk", x.Expect("disk", "", 0)), diskOf(v, "disc", x.Expect("disc", "", 0))
	disk.Slot, disc.Slot = 3, spec.Guest.Drives[0].Slot
	spec.Disks = append(spec.Disks, disk, disc)
	file := filepath.Join(x.dir, "vm", "vm", "machine.json")
	text, err := os.ReadFile(file)
	must(t, err)
	var record map[string]json.RawMessage
	must(t, json.Unmarshal(text, &record))
	record["spec"], err = json.Marshal(spec)
	must(t, err)
	text, err = json.Marshal(record)
	must(t, err)
	must(t, os.WriteFile(file, text, 0o600))

	second := fixtureWith(t, x, nil)
	_, err = second.Adopt(ctx)
	must(t, err)
	e, err = second.find(ctx, "vm")
	must(t, err)
	for range 2 {
		if later, err := second.Change(ctx, v); err != nil || len(later) > 0 {
			t.Errorf("at its next start it gets %q, %v", later, err)
		}
		for _, d := range spec.Disks {
			if size, err := e.m.SizeBytes(ctx, d.Slot); size != 1<<20 {
				t.Errorf("%s has %d bytes in QEMU: %v", d.Name, size, err)
			}
		}
	}
}
