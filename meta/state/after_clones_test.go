package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestAfterClonesDeletesOnlyWhatIsUnneeded(t *testing.T) {
	c := retainingCluster(t)
	remove := func() *pb.Command { return commandOf(&pb.DeleteVolume{Volume: "v", AfterClones: true}) }
	clone := c.ok(cloneOf("v", "s", "clone")).Volume.Id
	c.rejected(remove(), status.Conflict, "has snapshot")
	c.ok(commandOf(&pb.DeleteSnapshot{Volume: "v", Name: "s", AfterClones: true}))
	c.rejected(remove(), status.Conflict, "has clone")
	c.ok(commandOf(&pb.DeleteVolume{Volume: "clone", KeepSeconds: 60}))
	c.ok(remove())
	c.keptUntil(1, VolumeByID(c.kv, clone).PurgeUnixNs+1)
}
