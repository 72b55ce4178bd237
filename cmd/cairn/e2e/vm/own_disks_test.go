package vm_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestVMWithAnEmptyDisk(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	create := []string{"vm", "create", "web", "--size", "64M", "--replicas", "1", "--if-not-exists"}
	n.OK(create...)
	n.OK(create...)
	if v := testkit.Decode[health.Volume](t, n.OK("volume", "show", "web", "-o", "json")); v.SizeBytes != 64<<20 || v.Replicas != 1 || v.Allocated != 0 || fmt.Sprint(v.VMs) != "[web]" {
		t.Errorf("%+v", v)
	}
	before := n.Volumes()
	n.Refuses("the first disk's size", "vm", "create", "web", "--size", "128M", "--if-not-exists")
	n.Refuses("no volume", "vm", "create", "x", "--size", "64M", "--disk", "nothing")
	n.Refuses("--hostname requires --image", "vm", "create", "x", "--size", "64M", "--hostname", "x")
	if is := n.Volumes(); is != before {
		t.Errorf("volumes before what failed: %s, after: %s", before, is)
	}
}

func TestRemoveVMWithItsDisks(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	none := n.Volumes()
	n.OK("volume", "create", "data", "--size", "4M")
	n.OK("vm", "create", "shop", "--size", "4M", "--disk", "data", "--tpm")
	n.OK("vm", "snapshot", "create", "shop@monday")
	all := n.Volumes()
	n.OK("vm", "rm", "shop", "--disks")
	if is := n.Volumes(); is != none {
		t.Errorf("these are left: %s", is)
	}
	n.OK("vm", "undelete", "shop")
	if vm := testkit.Decode[vmops.VM](t, n.OK("vm", "show", "shop", "-o", "json")); n.Volumes() != all || len(vm.Disks) != 3 || !strings.Contains(n.OK("vm", "snapshot", "ls", "shop"), "monday") {
		t.Errorf("the VM has come back as %+v, with the volumes %s", vm, n.Volumes())
	}

	n.OK("volume", "snapshot", "create", "shop@base")
	n.OK("volume", "clone", "shop@base", "copy")
	all = n.Volumes()
	n.Refuses("has clones", "vm", "rm", "shop", "--disks", "--now")
	if is := n.Volumes(); is != all {
		t.Errorf("volumes before the refusal: %s, after: %s", all, is)
	}
	n.OK("volume", "rm", "copy", "--now")
	n.OK("vm", "rm", "shop", "--disks", "--now")
	if is := n.Volumes(); is != none {
		t.Errorf("these are left: %s", is)
	}
}
