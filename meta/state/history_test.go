package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestRollbackBeginsAHistory(t *testing.T) {
	for format, noticed := range map[uint32]bool{historyFormat - 1: false, historyFormat: true} {
		c := newCluster(t)
		c.raise(format)
		c.ok(create("v"))
		c.ok(attach("v", "host-1", false))
		for _, name := range []string{"a", "b"} {
			was := BindingOf(c.volume("v"), "")
			c.snap("v", name)
			c.ok(detachOf(c.volume("v")))
			if err := was.Check("v", BindingOf(c.volume("v"), "")); err != nil {
				t.Errorf("after a snapshot and a detach: %v", err)
			}
			c.ok(rollback("v", "a"))
			if err := was.Check("v", BindingOf(c.volume("v"), "")); (err != nil) != noticed {
				t.Errorf("after a rollback at version %d: %v", format, err)
			}
			c.ok(attach("v", "host-1", false))
		}
	}
}

func TestRestoreInPlaceBeginsAHistory(t *testing.T) {
	r := newRestoreRig(t).copyAll()
	was := BindingOf(r.volume("a"), "")
	r.finish(func(*pb.VM) {})
	if was.Check("a", BindingOf(r.volume("a"), "")) == nil {
		t.Error("a client from before the restore may continue")
	}
}

func TestOnlyAForcedRecoveryConcernsClients(t *testing.T) {
	a, v := &apply{kv: newTaskCluster(t).kv, now: 5}, &pb.Volume{Id: 9, Name: "w"}
	was := BindingOf(v, "")
	if a.recordLostFlush(v); BindingOf(v, "") != was {
		t.Errorf("after a lost flush: %+v", BindingOf(v, ""))
	}
	v.Recovered = &pb.Recovered{UnixNs: 6, Token: "report"}
	if a.recordRecovery(v); was.Check("w", BindingOf(v, "")) == nil {
		t.Error("a client from before a recovery may continue")
	}
}
