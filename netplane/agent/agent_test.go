package agent

import (
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/cairnstore/cairn/netplane"
	"github.com/cairnstore/cairn/netplane/bird"
	"github.com/cairnstore/cairn/proto/status"
)

func TestParseRoute(t *testing.T) {
	for in, want := range map[string]string{
		"10.0.0.1 dev s1":                 "10.0.0.1/32 dev s1",
		"10.0.0.0/24 via 10.1.0.1 dev s1": "10.0.0.0/24 via 10.1.0.1 dev s1",
		"10.0.0.1/32 nexthop via 10.1.0.1 dev s1 nexthop via 10.2.0.1 dev s2": "10.0.0.1/32 nexthop via 10.1.0.1 dev s1 nexthop via 10.2.0.1 dev s2",
		"fd00::1 via fe80::1 dev s1":                                          "fd00::1/128 via fe80::1 dev s1",
		"10.0.0.1":                                                            "10.0.0.1/32",
		"":                                                                    "!", "x dev s1": "!", "10.0.0.1 dev": "!", "10.0.0.1 via x dev s1": "!", "10.0.0.1 metric 4": "!",
	} {
		r, err := ParseRoute([]string{in})
		if want == "!" {
			if !errors.Is(err, status.Invalid) {
				t.Errorf("%q: %v", in, err)
			}
		} else if err != nil || r.String() != want {
			t.Errorf("%q: %v, %v", in, r, err)
		}
	}
}

// Added routes persist, and a corrupt file is an error rather than an empty list.
func TestAddedRoutesPersist(t *testing.T) {
	file := filepath.Join(t.TempDir(), "routes.json")
	if rs, err := readAdded(file); err != nil || rs != nil {
		t.Fatalf("%v %v", rs, err)
	}
	r, err := ParseRoute([]string{"10.0.0.1 nexthop via 10.1.0.1 dev s1 nexthop dev s2"})
	if err != nil {
		t.Fatal(err)
	}
	if err := writeAdded(file, []netplane.Route{r}); err != nil {
		t.Fatal(err)
	}
	if rs, err := readAdded(file); err != nil || !reflect.DeepEqual(rs, []netplane.Route{r}) {
		t.Errorf("%+v %v", rs, err)
	}
	if err := os.WriteFile(file, []byte("[{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := readAdded(file); !errors.Is(err, status.Corrupt) {
		t.Errorf("damaged: %v", err)
	}
}

// An effect refers to the last event with its own cause, and old events are dropped.
func TestJournalAttributesCausesAndDropsOldEvents(t *testing.T) {
	a := &Agent{cfg: Config{Node: "n"}}
	a.Note("link s1 is without carrier", "observed in the kernel")
	a.compare(map[string]string{"3 route to 10.0.0.1/32": "via x, via y", "2 session to_x": "up Established"},
		map[string]string{"3 route to 10.0.0.1/32": "via y", "2 session to_x": "start Idle Error: BFD session down"})
	ev := a.Events(0)
	if len(ev) != 3 || ev[1].Cause != "BFD session down" || ev[1].What != "session to_x: start Idle Error: BFD session down, was up Established" ||
		ev[2].Cause != "#2: "+ev[1].What || ev[2].What != "route to 10.0.0.1/32: via y, was via x, via y" || ev[0].Node != "n" {
		t.Errorf("%+v", ev)
	}
	for range maxEvents + 10 {
		a.Note("again", "")
	}
	if ev := a.Events(0); len(ev) != maxEvents || ev[len(ev)-1].Seq != maxEvents+13 {
		t.Errorf("%d events up to %d", len(ev), ev[len(ev)-1].Seq)
	}
	if ev := a.Events(maxEvents + 11); len(ev) != 2 || ev[0].Seq != maxEvents+12 {
		t.Errorf("%+v", ev)
	}
	if ev := a.Events(1 << 40); len(ev) != 0 {
		t.Errorf("%+v", ev)
	}
}

func TestRoutesMergesNextHopsPerDestination(t *testing.T) {
	in := []netplane.Installed{
		{To: netip.MustParsePrefix("fd00::2/128"), Hops: []netplane.Hop{{Via: netip.MustParseAddr("fe80::2"), Link: "b"}}, Protocol: bird.KernelProtocol, Metric: 32},
		{To: netip.MustParsePrefix("10.0.0.0/8"), Hops: []netplane.Hop{{Link: "eth0"}}, Protocol: 4},
		{To: netip.MustParsePrefix("fd00::2/128"), Hops: []netplane.Hop{{Via: netip.MustParseAddr("fe80::1"), Link: "a"}}, Protocol: bird.KernelProtocol, Metric: 32},
		{To: netip.MustParsePrefix("10.7.0.0/16"), Hops: []netplane.Hop{{Link: "a"}}, Protocol: netplane.Protocol, Metric: 176},
	}
	got := routes(in, []netplane.Route{{To: netip.MustParsePrefix("10.7.0.0/16")}})
	want := []Route{{To: "10.7.0.0/16", Owner: "added", Metric: 176, Hops: []string{"dev a"}}, {To: "fd00::2/128", Owner: "bird", Metric: 32, Hops: []string{"via fe80::2 dev b", "via fe80::1 dev a"}}}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%+v", got)
	}
}
