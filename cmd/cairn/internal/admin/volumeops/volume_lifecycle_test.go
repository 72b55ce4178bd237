package volumeops

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// Growing a volume waits until the tail of a permanent shrink has been removed.
func TestGrowAfterForget(t *testing.T) {
	looks := 0
	err := CutOff(t.Context(), func() (*pb.Volume, error) {
		v := &pb.Volume{Name: "v", ShrunkFrom: 1 << 30, UndoUnixNs: 1}
		if looks++; looks == 3 {
			v.ShrunkFrom = 0
		}
		return v, nil
	})
	if err != nil || looks != 3 {
		t.Errorf("after %d looks: %v", looks, err)
	}
	undoable := &pb.Volume{ShrunkFrom: 1 << 30, UndoUnixNs: time.Now().Add(time.Hour).UnixNano()}
	if err := CutOff(t.Context(), func() (*pb.Volume, error) { return undoable, nil }); err != nil { // the metadata service reports this case
		t.Error(err)
	}
}
