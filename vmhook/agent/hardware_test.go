package agent

import (
	"slices"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

// A guest uses all queues of its NICs, including a hot-plugged one, before and after a migration.
func TestMultiQueueNICs(t *testing.T) {
	if !inOwnNetwork(t) {
		return
	}
	y := newBridgeLab(t)
	vm := y.vm("web", lanCard(1))
	vm.Cpus, vm.Hardware = 2, &pb.VMHardware{Uuid: "0f1e2d3c-4b5a-8978-8796-a5b4c3d2e1f0", CpuModel: "Nehalem", Queues: 2}
	must(t, y.hosts[0].Start(y.ctx, vm))
	c := y.shell(0, "web")
	y.says(c, dhcp, "10.0.0.1 255.255.255.0")
	second := lanCard(2)
	second.Name = "nic5"
	must(t, y.hosts[0].PlugNIC(y.ctx, "web", second))
	y.says(c, "cd /sys/class/net; while ! [ -e eth1 ]; do usleep 10000; done; echo eth?/queues/tx*", "eth0/queues/tx-1 eth1/queues/tx-0 eth1/queues/tx-1")
	y.says(c, "grep -m1 'model name' /proc/cpuinfo", "Nehalem")
	must(t, c.Close())

	vm.Hardware.CpuModel, vm.Hardware.Queues = "host", 4
	if later, err := y.hosts[0].Change(y.ctx, vm); err != nil || !slices.Equal(later, []string{"CPU model host", "4 queues for each device"}) {
		t.Errorf("at its next start it gets %q, %v", later, err)
	}
	y.move("web")
	c = y.shell(1, "web")
	for _, cpu := range []string{"1", "2"} { // each vCPU sends on its own queue
		y.says(c, "taskset "+cpu+" udhcpc -i eth0 -n -q -t 10 -s /tmp/script", "lease of 10.0.0.1 obtained")
	}
	must(t, c.Close())
}
