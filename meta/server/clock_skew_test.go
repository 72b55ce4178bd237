package server

import (
	"crypto/sha256"
	"fmt"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// A cluster with authentication starts, admits a new host, allows a takeover after its leader dies,
// and restarts, with clocks that are all a year off or a year apart.
func TestClusterWorksUnderClockSkew(t *testing.T) {
	const year = 365 * 24 * time.Hour
	for name, off := range map[string][3]time.Duration{
		"a year behind": {-year, -year, -year},
		"a year ahead":  {year, year, year},
		"a year apart":  {-year, 0, year},
	} {
		t.Run(name, func(t *testing.T) { underClocks(t, off) })
	}
}

func underClocks(t *testing.T, off [3]time.Duration) {
	keys := rings(t, keyring.Require, "meta/meta-1", "meta/meta-2", "meta/meta-3", "host/host-1", "host/host-2", "user/ann")
	tr := newTrio(t, func(i int, c *Config) {
		c.Keys, c.Lease = keys[keyring.AnyMeta+c.ID], time.Second
		c.clock = func() time.Time { return time.Now().Add(off[i]) }
	})
	ctx := tr.ctx()
	h1, h2, ann := tr.as(keys["host/host-1"]), tr.as(keys["host/host-2"]), tr.as(keys["user/ann"])
	hostUp(t, ctx, h1, 1)
	hostUp(t, ctx, h2, 2)
	must(t, ctx, ann, create("v"))
	give := func(host string) {
		t.Helper()
		if _, err := ann.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Give{Give: &pb.GiveVolume{Volume: "v", Host: host}}}); err != nil {
			t.Fatal(err)
		}
	}
	give("host-1")
	first := must(t, ctx, h1, attachOn("v", "host-1")).Volume.Epoch

	ticket := keyring.NewTicket(keyring.AnyHost, ann.Nodes(ctx))
	sum := sha256.Sum256(ticket.Secret)
	must(t, ctx, ann, &pb.Command{Op: &pb.Command_MakeToken{MakeToken: &pb.MakeToken{SecretSha256: sum[:], Name: keyring.AnyHost, Uses: 1, ValidSeconds: 600}}})
	fresh, err := keyring.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := client.Join(ctx, fresh, ticket, keyring.HostName("host-3")); err != nil {
		t.Fatalf("a new host does not get in: %v", err)
	}
	h3 := tr.as(fresh)
	must(t, ctx, h3, &pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "host-3", DataAddr: "host-3:1", Key: fresh.Key(), Features: state.Features()}}}})
	hostUp(t, ctx, h3, 3)

	gone := tr.leader()
	tr.stop(gone)
	ann.Nodes(ctx) // wait for the next leader
	give("host-2")
	if v := must(t, ctx, h2, attachOn("v", "host-2")).Volume; v.Epoch <= first || v.HolderHost != "host-2" {
		t.Fatalf("after a takeover: %v", v)
	}
	for i := range 3 {
		if i != gone {
			tr.stop(i)
		}
	}
	off = [3]time.Duration{off[1], off[2], off[0]} // the clocks are changed
	for i := range 3 {
		tr.start(i)
	}
	must(t, ctx, tr.as(keys["user/ann"]), create(fmt.Sprint("after-", gone)))
	tr.agree()
}
