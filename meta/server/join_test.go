package server

import (
	"crypto/sha256"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// A host in a new cluster's initial key list can register even after a join token was created.
func TestFoundingHostNeedsNoToken(t *testing.T) {
	keys := rings(t, keyring.Require, "meta/meta-1", "meta/meta-2", "meta/meta-3", "host/host-1", "user/ann")
	tr := newTrio(t, func(_ int, c *Config) { c.Keys = keys[keyring.AnyMeta+c.ID] })
	sum := sha256.Sum256([]byte("secret"))
	must(t, tr.ctx(), tr.as(keys["user/ann"]), &pb.Command{Op: &pb.Command_MakeToken{MakeToken: &pb.MakeToken{SecretSha256: sum[:], Uses: 1, ValidSeconds: 60}}})
	host := &pb.Host{Name: "host-1", DataAddr: "host-1:1", Key: keys["host/host-1"].Key(), Features: state.Features()}
	must(t, tr.ctx(), tr.as(keys["host/host-1"]), &pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: host}}})
}

// A node that was removed while it was down reports that after its next start, with and without
// authentication.
func TestRemovedNodeReportsRemoval(t *testing.T) {
	for _, secured := range []bool{true, false} {
		keys := map[string]*keyring.Ring{}
		if secured {
			keys = rings(t, keyring.Require, "meta/meta-1", "meta/meta-2", "meta/meta-3", "user/ann")
		}
		tr := newTrio(t, func(_ int, c *Config) { c.Keys = keys[keyring.AnyMeta+c.ID] })
		admin := tr.as(keys["user/ann"])
		tr.raised()
		if secured {
			must(t, tr.ctx(), admin, &pb.Command{Op: &pb.Command_ChangeTrust{ChangeTrust: &pb.ChangeTrust{}}}) // commits the key list to the state
		}
		tr.agree()
		tr.stop(2)
		if _, err := admin.RemoveNode(tr.ctx(), "meta-3"); err != nil {
			t.Fatal(err)
		}
		tr.start(2)
		s := tr.nodes[2]
		until(t, func() string {
			if state := s.node().State; state != "removed" {
				return "meta-3 is a " + state
			}
			return ""
		})
		if err := s.notLeader(); !strings.Contains(err.Error(), "meta-3 was removed") {
			t.Errorf("secured %v: %v", secured, err)
		}
	}
}

// A node with an unknown key is not reported as unreachable.
func TestAddNodeWithoutTokenExplainsError(t *testing.T) {
	keys := rings(t, keyring.Require, "meta/meta-1", "meta/meta-2", "meta/meta-3", "user/ann")
	tr := newTrio(t, func(_ int, c *Config) { c.Keys = keys[keyring.AnyMeta+c.ID] })
	stranger := newTrio(t, func(_ int, c *Config) {
		var err error
		if c.Keys, err = keyring.Open(t.TempDir()); err != nil {
			t.Fatal(err)
		}
	})
	if _, err := tr.as(keys["user/ann"]).AddNode(tr.ctx(), stranger.addrs()[0]); err == nil || !strings.Contains(err.Error(), "join_token") || strings.Contains(err.Error(), "no metadata node responds") {
		t.Error(err)
	}
}
