// This file implements UpdateVolume, which changes a volume's tags, QoS settings, tenant,
// compression and wrapping key.

package state

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Limits of a volume's settings.
const (
	maxTags     = 64
	maxTagBytes = 256
	maxBurstMs  = 60_000
)

func checkTags(tags map[string]string) error {
	if len(tags) > maxTags {
		return status.Errorf(status.TooBig, "a volume can have at most %d tags, not %d", maxTags, len(tags))
	}
	for k, v := range tags {
		if k == "" || len(k)+len(v) > maxTagBytes {
			return status.Errorf(status.Invalid, "invalid tag %.40q: it needs a name, and name and value together must be at most %d bytes", k, maxTagBytes)
		}
	}
	return nil
}

// CheckQos refuses limits and reservations that no volume can have.
func CheckQos(q *pb.Qos) error { return checkQos(q) }

func checkQos(q *pb.Qos) error {
	switch {
	case q == nil:
	case q.BurstMs > maxBurstMs:
		return status.Errorf(status.Invalid, "invalid burst of %d ms: the limit is %d", q.BurstMs, maxBurstMs)
	case q.IopsMax > 0 && q.IopsMin > q.IopsMax, q.BytesPerSecondMax > 0 && q.BytesPerSecondMin > q.BytesPerSecondMax:
		return status.Errorf(status.Invalid, "a volume's reservation cannot be above its limit")
	case q.BytesPerSecondMax > 0 && q.BytesPerSecondMax < 64<<10:
		return status.Errorf(status.Invalid, "invalid bandwidth limit of %d bytes per second: the minimum is 64K", q.BytesPerSecondMax)
	}
	return nil
}

func (a *apply) updateVolume(op *pb.UpdateVolume) (*pb.Result, error) {
	v, err := a.find(op.Volume)
	if err != nil {
		return nil, err
	}
	if err := a.checkIfTags(v, op.IfTags); err != nil {
		return nil, err
	}
	tags := map[string]string{}
	maps.Copy(tags, v.Tags)
	for _, k := range op.RemoveTags {
		delete(tags, k)
	}
	maps.Copy(tags, op.SetTags)
	if err := checkTags(tags); err != nil {
		return nil, err
	}
	if err := checkQos(op.Qos); err != nil {
		return nil, err
	}
	if op.Tenant != nil {
		if err := a.giveTo(v, *op.Tenant); err != nil {
			return nil, err
		}
	}
	if op.WrappedBy != "" {
		if err := a.rewrap(v, op.WrappedBy); err != nil {
			return nil, err
		}
	}
	v.Tags, v.Unfinished = tags, v.Unfinished && tags[PartOfTag] != ""
	if op.Uncompressed != nil {
		v.Uncompressed = *op.Uncompressed
		a.event("volume %s: compression turned %s", v.Name, OnOff(!v.Uncompressed))
	}
	if op.Qos != nil {
		if v.Qos = op.Qos; proto.Equal(v.Qos, &pb.Qos{}) {
			v.Qos = nil
		}
		a.event("volume %s: limit %d IOPS and %s/s, reservation %d IOPS and %s/s (0: none)", v.Name, op.Qos.IopsMax, ids.FormatSize(op.Qos.BytesPerSecondMax), op.Qos.IopsMin, ids.FormatSize(op.Qos.BytesPerSecondMin))
	} else if len(op.SetTags)+len(op.RemoveTags) > 0 || op.Tenant == nil && op.WrappedBy == "" && op.Uncompressed == nil {
		a.event("volume %s: %s%s", v.Name, counted(len(tags), "tag"), tagChanges(op))
	}
	put(a.kv, key(tVolume, v.Id), v)
	return &pb.Result{Volume: v}, nil
}

// tagChanges names the tags that an update sets and removes, for its event.
func tagChanges(op *pb.UpdateVolume) (text string) {
	if len(op.SetTags) > 0 {
		text = "; set " + listed(slices.Sorted(maps.Keys(op.SetTags)))
	}
	if len(op.RemoveTags) > 0 {
		text += "; removed " + listed(op.RemoveTags)
	}
	return shortened(text)
}
