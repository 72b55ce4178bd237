package keyring

import (
	"bytes"
	"io"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// userAndNode returns the rings of the administrator ann and of a metadata node.
func userAndNode(t *testing.T) (ann, node *Ring) {
	t.Helper()
	list := &pb.Trust{Number: 1, Mode: Require}
	var rings []*Ring
	for _, id := range []*pb.Identity{{Name: "user/ann", Role: "admin"}, {Name: "meta/meta-1"}} {
		r, err := Open(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		id.Key = r.Key()
		rings, list.Keys = append(rings, r), append(list.Keys, id)
	}
	for _, r := range rings {
		if err := r.Update(list); err != nil {
			t.Fatal(err)
		}
	}
	return rings[0], rings[1]
}

func TestConnectionEndsWithItsRights(t *testing.T) {
	for name, change := range map[string]func(*pb.Trust){
		"another role":          func(l *pb.Trust) { l.Keys[0].Role = "viewer" },
		"dropped from the list": func(l *pb.Trust) { l.Keys = l.Keys[1:] },
	} {
		t.Run(name, func(t *testing.T) {
			ann, node := userAndNode(t)
			c, _ := connect(t, ann, node)
			amend(t, node, change)
			awaitEnd(t, c)
		})
	}
}

func TestUseIsReportedHourly(t *testing.T) {
	ann, node := userAndNode(t)
	report := func(at time.Time, fails error, want int) {
		t.Helper()
		var got []*pb.KeyUse
		err := node.ReportUse(at, func(uses []*pb.KeyUse) error { got = uses; return fails })
		if err != fails || len(got) != want || want > 0 && !bytes.Equal(got[0].Key, ann.Key()) {
			t.Fatalf("reported %v, want %d keys: %v", got, want, err)
		}
	}
	report(time.Now(), nil, 0)
	takeAnotherKey(t, ann) // its use counts for the listed key that signed it
	connect(t, ann, node)
	ann.own.Store(&own{key: Key(node.Trust().Keys[0].Key)})
	first := time.Now()
	report(first, io.EOF, 1)
	report(first, nil, 1)
	node.Holder(ann.Key())
	report(first.Add(reportEvery-time.Second), nil, 0)
	report(first.Add(reportEvery), nil, 1)
	report(first.Add(3*reportEvery), nil, 0)
}

func TestOperatorsSocketFollowsLocalRole(t *testing.T) {
	_, node := userAndNode(t)
	amend(t, node, func(l *pb.Trust) {
		l.LocalRoles = map[string]string{LocalName("gone"): "", LocalName("less"): "viewer", LocalName("more"): "admin"}
	})
	for user, want := range map[string]string{"gone": "", "less": "viewer", "more": "operator", "other": "operator"} {
		if got := node.resolve(Peer{Name: "local/" + user, Role: "operator"}).Role; got != want {
			t.Errorf("%s has the role %q, want %q", user, got, want)
		}
	}
	if got := node.resolve(Peer{Name: "local/gone", Role: "admin"}).Role; got != "admin" {
		t.Errorf("the daemon's own socket gives the role %q", got)
	}
}
