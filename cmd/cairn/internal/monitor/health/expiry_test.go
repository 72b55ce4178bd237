package health

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestCredentialHealth(t *testing.T) {
	const day = 24 * time.Hour
	now := time.Unix(2e9, 0)
	for _, c := range []struct {
		name, kind     string
		lifetime, left time.Duration
		want           string
	}{
		{"user/ann", "login", 90 * day, 15 * day, ""},
		{"user/ann", "login", 90 * day, 13 * day, Warning},
		{"user/ann", "token", 90 * day, time.Hour, Warning},
		{"user/ann", "", 2e9 * time.Second, day, Warning},
		{"user/ann", "token", 90 * day, -time.Hour, Warning},
		{"user/ann", "token", 90 * day, -4 * day, ""},
		{"user/ann", "token", 7 * day, time.Hour, Info},
		{"user/ann", "token", 7 * day, -time.Hour, ""},
		{"user/ann", "sso", time.Hour, -time.Minute, ""},
		{"user/ann", "token", 8 * day, 3 * day, ""},
		{"user/ann", "token", 8 * day, day, Warning},
		{"user/ann", "token", time.Hour, time.Hour, Info},
		{"tenant/acme/bob", "login", 90 * day, day, Info},
		{"user/ann@node", "local", 90 * day, day, ""},
		{"user/ann", "sso", time.Hour, time.Minute, ""},
	} {
		until, got := now.Add(c.left), ""
		keys := []*pb.Identity{{Name: "host/h"}, {Name: c.name, Kind: c.kind, UntilUnixNs: until.UnixNano(), CreatedUnixNs: until.Add(-c.lifetime).UnixNano()}}
		for _, f := range credentialHealth(&pb.Trust{Keys: keys}, now) {
			got += f.Severity
		}
		if got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
