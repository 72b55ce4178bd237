package health

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

// A machine that its key keeps away is not told as one that comes back by itself.
func TestTroubleWithKeysIsTold(t *testing.T) {
	for want, change := range map[string]func(*Cluster){
		"host-3 is down: it was shut out":                              func(w *Cluster) { w.Keys.Keys[0].RemovedUnixNs = 1 },
		"host-3 is down: it shows one of its earlier keys":             func(w *Cluster) { w.Meta[1].Refused = []string{"host/host-3"} },
		"if it has lost its own, what `cairn host token --for host-3`": func(w *Cluster) { w.Meta[1].Refused = []string{"10.0.0.3"} },
		"by themselves when it is back":                                func(w *Cluster) { w.Meta[1].Refused = []string{"10.0.0.4", "user/ann"} },
		"`cairn meta token --for meta-3`":                              func(w *Cluster) { w.Meta[1].Refused, w.Meta[2].State = []string{"meta/meta-3"}, "unreachable" },
		"nobody is asked for a key":                                    func(w *Cluster) { w.Keys, w.Open = nil, true },
	} {
		w := well()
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
