package server

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// A host that was down while the present leader joined does not know the leader's key. It gets it from
// a follower, whether it starts with a command or with a heartbeat.
func TestHostLearnsTheKeyOfANewLeader(t *testing.T) {
	keys := rings(t, keyring.Require, "meta/meta-1", "meta/meta-2", "meta/meta-3", "host/host-1", "host/host-2", "user/ann")
	old := proto.CloneOf(keys["user/ann"].Trust())
	current := proto.CloneOf(old)
	old.Number, current.Number = old.Number+1, old.Number+2
	update := func(name string, list *pb.Trust) {
		if err := keys[name].Update(list); err != nil {
			t.Fatal(err)
		}
	}
	tr := newTrio(t, func(_ int, c *Config) {
		update(keyring.AnyMeta+c.ID, current)
		c.Keys = keys[keyring.AnyMeta+c.ID]
	})
	ctx := tr.ctx()
	if err := tr.as(keys["user/ann"]).Open(ctx); err != nil { // waits for a leader
		t.Fatal(err)
	}
	for _, n := range tr.as(keys["user/ann"]).Nodes(ctx) {
		old.Keys = slices.DeleteFunc(old.Keys, func(id *pb.Identity) bool { return n.Leader && id.Name == keyring.AnyMeta+n.Name })
	}
	update("host/host-1", old)
	update("host/host-2", old)

	if err := tr.as(keys["host/host-1"]).Open(ctx); err != nil {
		t.Error("command:", err)
	}
	if _, err := tr.as(keys["host/host-2"]).Renew(ctx, &pb.RenewRequest{Host: "host-2", Stopping: true}); err != nil {
		t.Error("heartbeat:", err)
	}
}
