// This file implements the list of notification targets. It holds their secrets only as ciphertext.

package state

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	maxNotifyTargets     = 16
	maxNotifyTargetBytes = 32 << 10
)

func notifyTargetKey(name string) []byte { return key(tMeta, "notify/", name) }

// NotifyTargets returns all notification targets, ordered by name.
func NotifyTargets(kv KV) []*pb.NotifyTarget {
	return all[pb.NotifyTarget](kv, notifyTargetKey(""), nil, 0)
}

// NoNotifyTarget returns the error for an unknown notification target.
func NoNotifyTarget(name string) error {
	return status.Errorf(status.NotFound, "there is no notification target %q: `cairn notify ls` lists them", name)
}

func (a *apply) putNotifyTarget(op *pb.PutNotifyTarget) (*pb.Result, error) {
	t := proto.CloneOf(cmp.Or(op.GetTarget(), &pb.NotifyTarget{}))
	if !validName(t.Name) {
		return nil, badName("notification target", t.Name)
	}
	old, verb := one[pb.NotifyTarget](a.kv, notifyTargetKey(t.Name)), "changed"
	if err := a.checkNameFree("notification target", t.Name, old != nil); err != nil {
		return nil, err
	}
	switch {
	case !slices.Contains([]string{"mail", "webhook"}, t.Kind):
		return nil, status.Errorf(status.Invalid, "notification target %s must be for mail or a webhook", t.Name)
	case proto.Size(t) > maxNotifyTargetBytes:
		return nil, status.Errorf(status.TooBig, "the settings of notification target %s exceed %d KiB: give fewer certificates or recipients", t.Name, maxNotifyTargetBytes>>10)
	case old != nil && t.Revision == 0:
		return nil, status.Errorf(status.Exists, "notification target %s already exists: change it with `cairn notify set %[1]s`, or choose another name", t.Name)
	case old == nil && t.Revision != 0:
		return nil, NoNotifyTarget(t.Name)
	case old != nil && (old.Revision != t.Revision || old.Id != t.Id):
		return nil, status.Errorf(status.Conflict, "notification target %s was changed meanwhile: run the command again", t.Name)
	case old == nil && len(NotifyTargets(a.kv)) >= maxNotifyTargets:
		return nil, status.Errorf(status.TooBig, "the limit of %d notification targets has been reached: remove one with `cairn notify rm`", maxNotifyTargets)
	case old == nil: // a counter alone would repeat after a restore
		t.Id, verb = uint64(a.now)+next(a.kv, "notify-target"), "added"
	}
	t.Revision++
	put(a.kv, notifyTargetKey(t.Name), t)
	if t.Paused {
		verb += ", and is paused"
	}
	a.event("notification target %s %s", t.Name, verb)
	return &pb.Result{}, nil
}

func (a *apply) deleteNotifyTarget(op *pb.DeleteNotifyTarget) (*pb.Result, error) {
	if !validName(op.GetName()) || a.kv.Get(notifyTargetKey(op.Name)) == nil {
		return nil, NoNotifyTarget(op.GetName())
	}
	a.kv.Delete(notifyTargetKey(op.Name))
	a.event("notification target %s removed", op.Name)
	return &pb.Result{}, nil
}
