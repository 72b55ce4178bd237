package state

import (
	"crypto/sha256"
	"fmt"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func sumOf(of any) []byte {
	sum := sha256.Sum256(fmt.Append(nil, of))
	return sum[:]
}

func (c *cluster) housekeep(op *pb.Housekeeping) status.Kind {
	return status.Kind(c.raw(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: op}}).Status)
}

func trustChange(op *pb.ChangeTrust) *pb.Command {
	return &pb.Command{Op: &pb.Command_ChangeTrust{ChangeTrust: op}}
}

// A key that a user adds has the same rights as the key that authorized it. A replaced key can
// change nothing, although its connections stay open.
func TestChangeKeyDoesNotEscalate(t *testing.T) {
	c := newCluster(t)
	c.raise(6)
	c.ok(trustChange(&pb.ChangeTrust{Add: []*pb.Identity{
		{Name: "user/ann", Key: sumOf("desk"), Role: "admin"},
		{Name: "user/ann", Key: sumOf("script"), Role: "viewer", UntilUnixNs: 7},
		{Name: "host/h", Key: sumOf("old"), RemovedUnixNs: 1, Replaced: true},
		{Name: "host/h", Key: sumOf("new")},
	}}))
	if k := c.housekeep(&pb.Housekeeping{ChangeKey: &pb.KeyChange{Name: "user/ann", By: sumOf("script"), Add: sumOf("more")}}); k != 0 {
		t.Fatal(k)
	}
	if id := TrustOf(c.kv).Keys[4]; id.Role != "viewer" || id.UntilUnixNs != 7 {
		t.Errorf("a viewer's key adds %v", id)
	}
	for _, op := range []*pb.KeyChange{{Add: sumOf("thief")}, {Keep: sumOf("old")}} {
		op.Name, op.By = "host/h", sumOf("old")
		if k := c.housekeep(&pb.Housekeeping{ChangeKey: op}); k != status.Permission {
			t.Errorf("%v by a key that was replaced: %v", op, k)
		}
	}
}

// No single identity can fill the key list, and a full list still allows revocations.
func TestKeyListIsBounded(t *testing.T) {
	c := newCluster(t)
	c.raise(6)
	list := &pb.Trust{Number: 1, Mode: TrustRequire}
	grow := func(name string, to int) {
		for len(list.Keys) < to {
			list.Keys = append(list.Keys, &pb.Identity{Name: name, Key: sumOf(len(list.Keys))})
		}
		put(c.kv, trustKey, list)
	}
	add := func(name string, by int) status.Kind {
		return c.housekeep(&pb.Housekeeping{ChangeKey: &pb.KeyChange{Name: name, By: sumOf(by), Add: sumOf("more")}})
	}
	grow("user/bob", 1)
	grow("user/ann", 1+MaxOwnKeys)
	if k := add("user/ann", 1); k != status.TooBig {
		t.Errorf("one more of a name: %v", k)
	}
	grow("user/cem", MaxIdentities)
	if k := add("user/bob", 0); k != status.TooBig {
		t.Errorf("one more of all: %v", k)
	}
	c.ok(trustChange(&pb.ChangeTrust{Remove: []string{"user/ann"}}))
}

// A removed identity cannot rejoin with an old token. A user who logs out can.
func TestRemovalRevokesTokens(t *testing.T) {
	c := newCluster(t)
	c.raise(6)
	c.ok(trustChange(&pb.ChangeTrust{Add: []*pb.Identity{{Name: "host/h", Key: sumOf(1)}, {Name: "user/cem", Key: sumOf(2)}}}))
	names := map[string]string{"": "host/h", "user/ann": "user/ann", "user/bob": "user/bob", "user/cem": "user/cem"}
	for name := range names {
		c.ok(&pb.Command{Op: &pb.Command_MakeToken{MakeToken: &pb.MakeToken{SecretSha256: sumOf(name), Uses: 9, ValidSeconds: 9999, Name: name}}})
	}
	c.ok(trustChange(&pb.ChangeTrust{Remove: []string{"host/h", "user/ann"}}))
	logout := trustChange(&pb.ChangeTrust{Remove: []string{"user/cem"}})
	logout.Who = "cem"
	c.ok(logout)
	for token, name := range names {
		want := map[string]status.Kind{"host/h": status.Permission, "user/ann": status.Permission}[name]
		if k := c.housekeep(&pb.Housekeeping{Join: &pb.Join{SecretSha256: sumOf(token), Who: &pb.Identity{Name: name, Key: sumOf("new " + name)}}}); k != want {
			t.Errorf("%s with a token of before: %v, want %v", name, k, want)
		}
	}
}
