package clusterops

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// An incident includes the daemons' events around the outage, but not users' events or much earlier
// ones.
func TestIncidents(t *testing.T) {
	start := time.Unix(1_700_000_000, 0)
	at := func(s int, who, what string, n *pb.Noticed) *pb.Event {
		return &pb.Event{TimeUnixNs: start.Add(time.Duration(s) * time.Second).UnixNano(), Who: who, What: what, Noticed: n}
	}
	log := []*pb.Event{
		at(0, "host-1", "long before", nil),
		at(595, "host-1", "volume v: 1 stores excluded", nil),
		at(600, "leader", "host host-2 does not answer", &pb.Noticed{What: &pb.Noticed_SilentHost{SilentHost: "host-2"}}),
		at(610, "ann", "volume w created", nil),
		at(660, "leader", "host host-2 answers again", &pb.Noticed{What: &pb.Noticed_BackHost{BackHost: "host-2"}}),
		at(670, "host-1", "volume v: 1 added", nil),
		at(5000, "leader", "host host-3 does not answer", &pb.Noticed{What: &pb.Noticed_SilentHost{SilentHost: "host-3"}}),
	}
	got := incidents(log, map[string]bool{"leader": true, "host-1": true}, start.Add(5010*time.Second))
	if len(got) != 2 || got[0].Host != "host-3" || got[0].Ended != "" || got[0].TookMs != 10_000 {
		t.Fatalf("incidents: %+v", got)
	}
	if i := got[1]; i.Host != "host-2" || i.TookMs != 60_000 || len(i.Events) != 4 || i.Events[0].What != "volume v: 1 stores excluded" || i.Events[3].What != "volume v: 1 added" {
		t.Errorf("the older one: %+v", i)
	}
}
