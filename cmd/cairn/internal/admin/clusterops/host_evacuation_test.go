package clusterops

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestAllowRestartIsAdvisedOnlyIfItHelps(t *testing.T) {
	s, m := admintest.WithTwoVMs(t)
	for _, c := range []struct {
		vms   []string
		allow bool
		want  string
	}{
		{[]string{"old"}, false, "or add --allow-restart to restart VMs on other hosts"},
		{[]string{"paused"}, false, "--allow-restart would not help"},
		{[]string{"old", "paused"}, false, "--allow-restart would move only old"},
		{[]string{"old", "paused"}, true, "warning: 1 VM cannot leave host host-1: remove the obstacles"},
	} {
		m.Change(func() {
			m.Place = func(restart bool) (out []*pb.Departure) {
				for _, name := range c.vms {
					d := &pb.Departure{Vm: name, Obstacle: "it is " + name}
					if restart && name == "old" {
						d.To = "host-2"
					}
					out = append(out, d)
				}
				return out
			}
		})
		d := &HostDetail{}
		d.Name, d.VMs = "host-1", c.vms
		_, err := Hosts(s).announceDepartures(t.Context(), d, Evacuation{AllowRestart: c.allow})
		m.Says(t, err, c.want)
	}
}
