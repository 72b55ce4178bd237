package volumeops

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

// A volume is attached on its current host, else on this machine, else on a host with a replica.
func TestHostSelectionOrder(t *testing.T) {
	for _, c := range []struct {
		what     string
		holder   string
		up, here string
		takeover bool
		want     string
	}{
		{"here, without a copy", "", "h1 h2 h3", "h1", false, "h1"},
		{"here, with a copy", "", "h1 h2 h3", "h3", false, "h3"},
		{"all on one machine", "", "h1 h2 h3", "h1 h2 h3", false, "h2"},
		{"this machine is no host", "", "h1 h2 h3", "", false, "h2"},
		{"this machine's host is down", "", "h2 h3", "h1", false, "h2"},
		{"where it is", "h3", "h1 h2 h3", "h1", false, "h3"},
		{"its host is gone", "h3", "h1 h2", "h1", false, "h3"},
		{"its host is gone, and overruled", "h3", "h1 h2", "h1", true, "h1"},
		{"no copy is up", "", "h1", "", false, "h1"},
		{"nobody is up", "", "", "h1", false, ""},
	} {
		v := &pb.Volume{Id: 7, HolderHost: c.holder, Members: []*pb.Member{{Host: "h2", InSync: true}, {Host: "h3", InSync: true}}}
		if got, err := HostFor(v, strings.Fields(c.up), strings.Fields(c.here), c.takeover); got != c.want || (err == nil) != (c.want != "") {
			t.Errorf("%s: %q, %v, not %q", c.what, got, err, c.want)
		}
	}
}

func TestHostSelectionIgnoresAMaintenanceSession(t *testing.T) {
	if got, err := HostFor(&pb.Volume{HolderHost: "h2", Maintenance: true}, []string{"h1", "h2"}, []string{"h1"}, false); got != "h1" {
		t.Errorf("the volume would be attached on %q instead of this machine: %v", got, err)
	}
}

// The Cinder driver refuses to delete a volume that is attached and not borrowed.
func TestMaintenanceSessionIsShownAsBorrowed(t *testing.T) {
	if !ViewVolume(&pb.Volume{HolderHost: "h2", Maintenance: true, Health: &pb.VolumeHealth{}}).Borrowed {
		t.Error("the volume seems to be in use")
	}
}

// A host is local if one of its addresses belongs to this machine.
func TestLocalHosts(t *testing.T) {
	var hosts []*pb.HostState
	for name, addr := range map[string]string{"loop": "127.0.0.1:1", "named": "localhost:1", "away": "192.0.2.1:1", "paths": "192.0.2.1:1,[::1]:1", "odd": ""} {
		hosts = append(hosts, &pb.HostState{Host: &pb.Host{Name: name, ControlAddr: addr}})
	}
	here := LocalHosts(t.Context(), hosts)
	if len(here) != 3 || len(Intersect(here, []string{"loop", "named", "paths"})) != 3 {
		t.Errorf("here are %q", here)
	}
}

func TestHostSelectionPrefersHostsWithKeys(t *testing.T) {
	var hosts []*pb.HostState
	for name, keys := range map[string]string{"a": "old", "b": "new", "c": "old new"} {
		h := &pb.Host{Name: name, Wraps: map[string]string{}}
		for k := range strings.FieldsSeq(keys) {
			h.Wraps[k] = "1"
		}
		hosts = append(hosts, &pb.HostState{Host: h})
	}
	view := &pb.Volume{WrappedBy: "new", HolderHost: "b", Layers: []*pb.Layer{{Name: "s", Keys: []string{"old"}}}}
	asSnapshot(view, "s")
	for what, c := range map[string]struct {
		v          *pb.Volume
		more, want string
	}{
		"a plain volume":           {&pb.Volume{}, "", "a b c"},
		"an encrypted one":         {&pb.Volume{WrappedBy: "new"}, "", "b c"},
		"a clone":                  {&pb.Volume{WrappedBy: "new", OriginKeys: []string{"old"}}, "", "c"},
		"a snapshot":               {view, "", "a c"},
		"a rekey":                  {&pb.Volume{WrappedBy: "old"}, "new", "c"},
		"a rekey of one in use":    {&pb.Volume{WrappedBy: "old", HolderHost: "a"}, "new", "a c"},
		"a key that is on no host": {&pb.Volume{WrappedBy: "lost"}, "", "a b c"},
	} {
		if got := strings.Join(WithKeys([]string{"a", "b", "c"}, hosts, c.v, c.more), " "); got != c.want {
			t.Errorf("%s may go to %q instead of %q", what, got, c.want)
		}
	}
}
