package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func recordCheck(v *pb.Volume, check string) *pb.Command {
	return &pb.Command{Op: &pb.Command_RecordKeys{RecordKeys: &pb.RecordKeys{VolumeId: v.Id, Epoch: v.Epoch, KeyCheck: []byte(check)}}}
}

func acceptHeaderOf(volume string) *pb.Command {
	return &pb.Command{Op: &pb.Command_TrustVolume{TrustVolume: &pb.TrustVolume{Volume: volume, AcceptHeader: true}}}
}

// withKeyChecks is withKeys with the check "two", and a second snapshot t that has the check "one".
// Only host-1 keeps the MAC.
func withKeyChecks(t *testing.T) (*cluster, *pb.Volume) {
	c, v := withKeys(t, Format)
	register := hasKeys("host-1", "old", "new")
	register.GetRegisterHost().Host.Features = Features()
	c.ok(register)
	c.ok(recordCheck(v, "one"))
	top := c.volume("v").Top
	c.ok(prepare(v, top))
	c.ok(recordCheck(v, "two")) // the snapshot may be frozen already
	c.ok(nameCuts("t", &pb.Cut{VolumeId: v.Id, Layer: top, SizeBytes: v.SizeBytes}))
	c.ok(recordCheck(v, ""))
	c.hasChecks("at first", "two", "one")
	return c, v
}

func (c *cluster) hasChecks(when, own, ofT string) {
	c.t.Helper()
	if v := c.volume("v"); string(v.KeyCheck) != own || string(snapshot(v, "t").KeyCheck) != ofT || len(snapshot(v, "s").KeyCheck) > 0 {
		c.t.Errorf("%s: %v", when, v)
	}
}

func TestKeyCheckFollowsRollbacks(t *testing.T) {
	c, v := withKeyChecks(t)
	c.rejected(recordCheck(v, string(make([]byte, maxKeyCheckBytes+1))), status.TooBig)
	c.ok(detachOf(v))
	c.ok(rollback("v", "t"))
	c.hasChecks("after a rollback", "one", "one")
	c.ok(rollback("v", "s"))
	c.hasChecks("after a rollback to a snapshot without a check", "", "one")
}

func TestKeyCheckIsDroppedForOlderWriter(t *testing.T) {
	c, v := withKeyChecks(t)
	c.ok(detachOf(v))
	repair := attach("v", "host-2", false)
	repair.GetAttach().Maintenance = true
	c.ok(repair)
	c.ok(attach("v", "host-1", false))
	c.hasChecks("after a repair by an older host", "two", "one")
	c.ok(attach("v", "host-2", true))
	c.hasChecks("after an attach", "", "one")

	v = c.ok(attach("v", "host-1", true)).Volume
	c.ok(recordCheck(v, "two"))
	c.ok(&pb.Command{Op: &pb.Command_HandOver{HandOver: &pb.HandOver{VolumeId: v.Id, Epoch: v.Epoch, Host: "host-2", Session: "other"}}})
	c.hasChecks("after a handover", "", "one")
}

func TestKeyChecksAreDroppedWhereHeadersMayGoBack(t *testing.T) {
	c, v := withKeyChecks(t)
	c.restored(7).hasChecks("after a restore", "", "")

	c.ok(detachOf(v))
	recovery := attachToRecover("v")
	recovery.GetAttach().Host = "host-1"
	v = c.ok(recovery).Volume
	c.hasChecks("before a recovery", "two", "one")
	c.ok(recoverCommand(v, 1, 0, 1, 2))
	c.hasChecks("after a recovery", "", "")

	c, _ = withKeyChecks(t)
	if !c.ok(acceptHeaderOf("v")).Volume.WasPlain {
		t.Error("the header is not believed about unencrypted blocks")
	}
	c.hasChecks("after it is accepted", "", "")
	c.ok(create("plain"))
	c.rejected(acceptHeaderOf("plain"), status.Invalid, "is not encrypted")
}

func TestAcceptHeaderNeedsVersion7(t *testing.T) {
	c, _ := withKeys(t, 6)
	if err := CheckFormat(c.kv, acceptHeaderOf("v")); status.Of(err) != status.Unsupported {
		t.Errorf("a leader of this release: %v", err)
	}
	if c.ok(acceptHeaderOf("v")).Volume.WasPlain {
		t.Error("it is applied although an older node ignores it")
	}
}
