package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestPublicBootMarksFilesThatNoAdministratorChose(t *testing.T) {
	c := newYard(t, 1)
	c.vmOf("vm", 1, nil)
	for i, step := range []struct {
		format         uint32
		notAdmin       bool
		kernel, initrd string
		sent, want     bool
	}{
		{6, true, "/old", "", false, false},
		{7, true, "/old", "", false, false}, // another setting changes
		{0, true, "/old", "/i", false, true},
		{0, true, "/old", "/i", false, true}, // the caller cannot clear the mark
		{0, false, "/k", "/i", false, true},  // the initrd is still the operator's
		{0, false, "/k", "/i", true, true},   // an administrator changes another setting
		{0, false, "/k", "/i", false, false}, // and confirms the files
		{0, true, "/k", "/j", false, true},
		{0, false, "/admin", "", false, false},
		{0, false, "/snapshot", "", true, true},
		{0, true, "", "", true, false},
	} {
		if step.format != 0 {
			c.raise(step.format)
		}
		vm := VMByName(c.kv, "vm")
		vm.Kernel, vm.Initrd, vm.PublicBoot = step.kernel, step.initrd, step.sent
		cmd := putVM(vm, false)
		cmd.NotAdmin = step.notAdmin
		if got := c.ok(cmd).Vm.PublicBoot; got != step.want {
			t.Errorf("step %d: marked %v, want %v", i, got, step.want)
		}
	}
}

func TestTaskActsForItsCreatorsRole(t *testing.T) {
	kv := NewMem()
	put(kv, trustKey, &pb.Trust{Keys: []*pb.Identity{{Name: "user/ann", Role: "admin"}, {Name: "user/bob", Role: "operator"}}})
	for creator, want := range map[string]bool{"": true, "user/ann": true, "user/bob": false, "user/gone": false} {
		if got := (&apply{kv: kv, notAdmin: true, task: &pb.Task{Creator: creator}}).byAdmin(); got != want {
			t.Errorf("a task of %q: %v, want %v", creator, got, want)
		}
	}
}
