package disk

import (
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

// alteredDisk changes each operation before it is performed.
type alteredDisk struct {
	Disk
	alter func(*Op)
}

func (d alteredDisk) Submit(op *Op) {
	d.alter(op)
	d.Disk.Submit(op)
}

func TestSpotCheck(t *testing.T) {
	const edge, size = 1 << 20, 100 << 20
	check := func(alter func(*Op)) error { return SpotCheck(alteredDisk{NewMem(size), alter}, edge, size-edge) }
	if err := check(func(op *Op) {
		if op.Kind != Sync && (op.Off < edge || op.Off >= size-edge) {
			t.Errorf("an operation at %d", op.Off)
		}
	}); err != nil {
		t.Errorf("a good disk: %v", err)
	}
	for name, alter := range map[string]func(*Op){
		"wraps around": func(op *Op) { op.Off %= 64 << 20 },
		"loses writes near its end": func(op *Op) {
			if op.Kind == Write && op.Off > size-2*edge {
				op.Off = 0
			}
		},
	} {
		if err := check(alter); status.Of(err) != status.Corrupt {
			t.Errorf("a disk that %s: %v", name, err)
		}
	}
}
