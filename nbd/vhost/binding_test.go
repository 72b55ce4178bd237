package vhost

import (
	"errors"
	"testing"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
)

// renumbered gives its name to a volume with another ID.
type renumbered struct {
	volume.Exports
	id ids.VolumeID
}

func (x *renumbered) OpenBound(name string, was ids.Binding) (volume.Target, ids.Binding, error) {
	now := ids.Binding{Volume: x.id}
	return &memVolume{}, now, was.Check(name, now)
}

func TestDeviceDoesNotReopenAnotherVolume(t *testing.T) {
	x := &renumbered{id: 1}
	d := &Device{srv: New(Config{Exports: x})}
	if err := errors.Join(d.open(), d.open()); err != nil {
		t.Fatal(err)
	}
	own := d.volume()
	if x.id++; !errors.Is(d.open(), ids.ErrOtherData) || d.volume() != own {
		t.Error("the device has another volume")
	}
}
