package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// attachedImage returns a cluster with the image v, which a client has attached.
func attachedImage(t *testing.T, format uint32) *cluster {
	c := newCluster(t)
	c.raise(format)
	c.ok(create("v"))
	c.ok(attach("v", "host-1", false))
	c.snap("v", ImageSnapshot)
	c.ok(commandOf(&pb.UpdateVolume{Volume: "v", SetTags: map[string]string{ImageTag: "file"}}))
	return c
}

func TestImageCannotBeChanged(t *testing.T) {
	c := attachedImage(t, Format)
	c.ok(attach("v", "host-2", true)) // its client keeps it
	c.ok(detachOf(c.volume("v")))
	c.rejected(attach("v", "host-1", false), status.Invalid, "is an image")
	borrow := attach("v", "host-1", false)
	borrow.GetAttach().Borrow = true
	v := c.ok(borrow).Volume
	for _, cmd := range []*pb.Command{
		attach("v", "host-2", false), deleteSnap("v", ImageSnapshot),
		commandOf(&pb.LendVolume{VolumeId: v.Id, Epoch: v.Epoch}),
		commandOf(&pb.ResizeVolume{Volume: "v", SizeBytes: 2 * v.SizeBytes}),
		commandOf(&pb.ShrinkVolume{VolumeId: v.Id, Epoch: v.Epoch, SizeBytes: v.SizeBytes / 2}),
	} {
		c.rejected(cmd, status.Invalid, "is an image")
	}
	c.snap("v", "other")
	c.ok(deleteSnap("v", "other"))
}

func TestImageIsUnguardedBeforeVersion9(t *testing.T) {
	c := attachedImage(t, imageGuardFormat-1)
	c.ok(detachOf(c.volume("v")))
	v := c.ok(attach("v", "host-1", false)).Volume
	c.ok(commandOf(&pb.ResizeVolume{Volume: "v", SizeBytes: 2 * v.SizeBytes}))
	c.ok(deleteSnap("v", ImageSnapshot))
}
