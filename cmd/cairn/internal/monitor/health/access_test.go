package health

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

// A machine that is down because its key is refused is reported with that cause, and not as one
// that will rejoin automatically.
func TestFindingsReportAuthenticationFailures(t *testing.T) {
	for want, change := range map[string]func(*Cluster){
		"host-3 is down: its key was revoked":         func(w *Cluster) { w.Keys.Keys[0].RemovedUnixNs = 1 },
		"host-3 is down: it presents an outdated key": func(w *Cluster) { w.Meta[1].Refused = []string{"host/host-3"} },
		"if it has lost its key: to readmit it, set join_token in its configuration to the output of `cairn host token --for host-3`": func(w *Cluster) { w.Meta[1].Refused = []string{"10.0.0.3"} },
		"the replicas resync when it is back": func(w *Cluster) { w.Meta[1].Refused = []string{"10.0.0.4", "user/ann"} },
		"`cairn meta token --for meta-3`":     func(w *Cluster) { w.Meta[1].Refused, w.Meta[2].State = []string{"meta/meta-3"}, "unreachable" },
		"`cairn user set ann --role viewer`": func(w *Cluster) {
			w.Keys.Keys = append(w.Keys.Keys, &pb.Identity{Name: "user/ann", Role: "admin"}, &pb.Identity{Name: "user/ann", Role: "viewer"}, &pb.Identity{Name: "user/ann", Role: "metrics", RemovedUnixNs: 1})
		},
		"is not mounted, mount it and restart": func(w *Cluster) { w.Meta[1].Refused = []string{"host/host-3"} },
		"authentication is off":                func(w *Cluster) { w.Keys, w.Open = nil, true },
	} {
		w := healthyCluster()
		w.Keys = &pb.Trust{Mode: "require", Keys: []*pb.Identity{{Name: "host/host-3"}, {Name: "meta/meta-3"}}}
		w.Hosts[2].Up, w.Hosts[2].Control = false, "10.0.0.3:7111"
		change(w)
		var said []string
		for _, f := range Findings(w, now) {
			said = append(said, f.What, f.Next)
		}
		if all := strings.Join(said, "\n"); !strings.Contains(all, want) {
			t.Errorf("%q is not in\n%s", want, all)
		}
	}
}
