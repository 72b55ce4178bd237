package leader

import (
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// A stopping host learns which others are stopping, except unknown hosts and old announcements. Its
// silence is reported as a shutdown, unless it has sent a heartbeat since.
func TestStopsTracksAnnouncedShutdowns(t *testing.T) {
	at := time.Hour
	tn := New(Config{State: log{fleetState(t)}})
	tn.hosts = map[string]*beat{"h1": {at: at}} // h2 has sent this leader no heartbeat
	for _, c := range []struct {
		host string
		at   time.Duration
		want []string
	}{
		{"h1", at, []string{"h1"}},
		{"h2", at + time.Second, []string{"h1", "h2"}},
		{"h2", at + stoppingFor, []string{"h2"}},
		{"nobody", at + stoppingFor, []string{"h2"}},
	} {
		if got, err := tn.Stops(c.host, "", c.at); err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%s stops at %v, and so do %v (%v), want %v", c.host, c.at, got, err, c.want)
		}
	}
	if !tn.stopped("h1", tn.hosts["h1"]) || tn.stopped("h1", &beat{at: at + stoppingFor}) || tn.stopped("h3", tn.hosts["h1"]) {
		t.Error("a silent host counts as stopped only if its last heartbeat came during its shutdown")
	}
}

// Hosts that restart one after another do not take that for a shutdown of the cluster, for which
// they would delay their own restart.
func TestRestartedHostIsNoLongerStopping(t *testing.T) {
	tn, now := New(Config{State: log{fleetState(t)}}), time.Hour
	stop := func(host string, want ...string) {
		t.Helper()
		if got, err := tn.Stops(host, "first", now); err != nil || !slices.Equal(got, want) {
			t.Fatalf("stopping: %v, %v; want %v", got, err, want)
		}
	}
	heartbeat := func(session string) {
		now += time.Second
		tn.recordHeartbeat(&pb.RenewRequest{Host: "h1"}, attachments{session: session}, now)
	}
	stop("h1", "h1")
	heartbeat("first") // releases its leases
	stop("h2", "h1", "h2")
	heartbeat("second")
	stop("h2", "h2")
	if tn.stopped("h1", tn.hosts["h1"]) {
		t.Error("a crash after the restart would be reported as a shutdown")
	}
}
