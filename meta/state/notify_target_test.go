package state

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestNotifyTargets(t *testing.T) {
	c := newCluster(t)
	save := func(t *pb.NotifyTarget) *pb.Command { return commandOf(&pb.PutNotifyTarget{Target: t}) }
	add := func(name string) *pb.Command { return save(&pb.NotifyTarget{Name: name, Kind: "mail"}) }
	remove := func() *pb.Command { return commandOf(&pb.DeleteNotifyTarget{Name: "ops"}) }
	c.raise(7)
	c.rejected(add("ops"), status.Unsupported)
	c.raise(Format)
	c.rejected(add("a\nb"), status.Invalid)
	c.rejected(save(&pb.NotifyTarget{Name: "ops"}), status.Invalid)
	c.rejected(save(&pb.NotifyTarget{Name: "ops", Kind: "mail", Ca: strings.Repeat("x", maxNotifyTargetBytes)}), status.TooBig)
	c.ok(add("ops"))
	c.rejected(add("ops"), status.Exists)
	first := NotifyTargets(c.kv)[0]
	first.Paused = true
	c.ok(save(first))
	if got := one[pb.NotifyTarget](c.kv, []byte("mnotify/ops")); !got.GetPaused() || got.Id != first.Id {
		t.Fatalf("stored %v", got)
	}
	c.rejected(save(first), status.Conflict)
	c.ok(remove())
	c.rejected(remove(), status.NotFound)
	c.rejected(save(first), status.NotFound)
	c.ok(add("ops"))
	c.rejected(save(first), status.Conflict) // the same revision of another target
	for i := range maxNotifyTargets - 1 {
		c.ok(add(fmt.Sprint("t", i)))
	}
	c.rejected(add("more"), status.TooBig)
}
