package host

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/vmhook/machine"
)

func TestHostSweepsTheVMsThatWereRemovedWhileItWasDown(t *testing.T) {
	s := newSite(t)
	cfg := s.config("host-1", 1, s.path("disk"))
	h := s.host(cfg)
	do := func(cmd *pb.Command) *pb.Result {
		res, err := s.admin.Do(t.Context(), cmd)
		s.must(err)
		return res
	}
	create := func(name string) *pb.VM {
		return do(&pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Create: true, Vm: &pb.VM{Name: name, Cpus: 1, MemoryBytes: 1 << 26, Desired: "stopped"}}}}).Vm
	}
	remove := func(op *pb.DeleteVM) { do(&pb.Command{Op: &pb.Command_DeleteVm{DeleteVm: op}}) }
	log := func(name string) string { return filepath.Join(h.vmDir(), name, "console.log") }
	eventually(t, "the state version rises", func() bool { return s.admin.Nodes(t.Context())[0].FormatInUse == state.Format })
	for _, name := range []string{"exists", "removed", "replaced", "undeletable", "z-removed"} {
		s.must(h.prepareVMDir(create(name)))
		s.must(os.WriteFile(log(name), []byte("secret"), 0o600))
	}
	s.must(h.Close())
	for _, name := range []string{"removed", "replaced", "z-removed"} {
		remove(&pb.DeleteVM{Name: name, Discard: true})
	}
	remove(&pb.DeleteVM{Name: "undeletable", KeepSeconds: 3600})
	create("replaced")

	h = s.host(cfg)
	eventually(t, "the sweep has reached the last directory", func() bool {
		names, err := machine.Dirs(h.vmDir())
		return err == nil && !slices.Contains(names, "z-removed")
	})
	names, err := machine.Dirs(h.vmDir())
	s.must(err)
	logs, err := filepath.Glob(log("*"))
	s.must(err)
	if !slices.Equal(names, []string{"exists", "replaced", "undeletable"}) || !slices.Equal(logs, []string{log("exists"), log("undeletable")}) {
		t.Errorf("the directories %v and the logs %v are left", names, logs)
	}
}
