package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestCompressionIsOnOnlyInNewClusters(t *testing.T) {
	fresh, upgraded := newCluster(t), newCluster(t)
	fresh.raise(Format)
	upgraded.raise(MinFormat)
	upgraded.rejected(commandOf(&pb.SetCompression{On: true}), status.Unsupported)
	upgraded.raise(Format)
	if !Compresses(fresh.kv) || Compresses(upgraded.kv) {
		t.Fatalf("on in a new cluster: %t; in an upgraded one: %t", Compresses(fresh.kv), Compresses(upgraded.kv))
	}
	for _, on := range []bool{true, false, true} {
		upgraded.ok(commandOf(&pb.SetCompression{On: on}))
		restored, restorer := NewMem(), &Restorer{MadeUnixNs: 1}
		if v := upgraded.kv.Get(compressionKey); v != nil {
			restored.Set(restorer.Pair(compressionKey, v))
		}
		if Compresses(upgraded.kv) != on || Compresses(restored) != on {
			t.Errorf("set to %t, it is %t, and %t after a restore", on, Compresses(upgraded.kv), Compresses(restored))
		}
	}
}

func TestVolumeOptsOutOfCompression(t *testing.T) {
	c := retainingCluster(t)
	set := func(name string, off bool) { c.ok(commandOf(&pb.UpdateVolume{Volume: name, Uncompressed: &off})) }
	c.ok(cloneOf("v", "s", "before"))
	set("v", true)
	c.ok(commandOf(&pb.UpdateVolume{Volume: "v", SetTags: map[string]string{"a": "b"}}))
	c.ok(cloneOf("v", "s", "after"))
	c.ok(cloneOf("v", "s", "again"))
	set("again", false)
	c.ok(commandOf(&pb.CreateVolume{Name: "off", SizeBytes: 1 << 30, Uncompressed: true}))
	c.ok(commandOf(&pb.CreateVolume{Name: "thick", SizeBytes: 1 << 30, Thick: true}))
	for name, want := range map[string]bool{"before": true, "v": false, "after": false, "again": true, "off": false, "thick": false} {
		if got := Compressible(c.volume(name)); got != want {
			t.Errorf("volume %s may be compressed: %t", name, got)
		}
	}
	if Compressible(&pb.Volume{WrappedBy: "key", PartlyPlain: true}) {
		t.Error("a volume that is being encrypted may be compressed")
	}
}

func TestCreditExtendsReservations(t *testing.T) {
	const chunk = 3 * 64 << 20
	for _, version := range []uint32{MinFormat, Format} {
		c := newCluster(t)
		c.raise(version)
		c.ok(commandOf(&pb.CreateVolume{Name: "thick", SizeBytes: 1 << 40, Replicas: 3, Thick: true}))
		v := c.filled("v", 0)
		with := func(credit uint64) *pb.Command {
			cmd := allocate(v, v.Epoch, 0)
			cmd.CreditBytes = credit
			return cmd
		}
		c.rejected(with(chunk-1), status.NoSpace)
		if version == MinFormat {
			c.rejected(with(chunk), status.NoSpace)
		} else if c.ok(with(chunk)); Overreserved(c.kv) != chunk {
			t.Errorf("overreserved by %d bytes", Overreserved(c.kv))
		}
	}
}
