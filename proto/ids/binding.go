package ids

import (
	"errors"

	"github.com/cairnstore/cairn/proto/status"
)

// ErrOtherData is in the errors of Binding.Check.
var ErrOtherData = errors.New("restart the client")

// Binding says what a client has opened under a name. Names are reused, so a client that reconnects
// is judged by its binding. The zero value is that of a new client, or of a server that reports none.
type Binding struct {
	Volume        VolumeID `json:"volume"`
	CreatedUnixNs int64    `json:"created"`           // of the volume or the snapshot; each cluster counts its own IDs
	History       uint32   `json:"history,omitempty"` // grows when a rollback, a restore or a recovery replaces the contents

	// These tell whether the client has outlived a loss of its writes.
	Epoch           Epoch `json:"epoch,omitempty"`
	RecoveredUnixNs int64 `json:"recovered,omitempty"` // the last recovery of the volume or an origin
}

// Known reports whether b is not the zero value.
func (b Binding) Known() bool { return b.Volume != 0 }

// Check returns status.Fenced unless a client with binding b may continue on what name has now. A
// lower history is no change of the contents: a restore of the metadata can cause it.
func (b Binding) Check(name string, now Binding) error {
	switch {
	case !b.Known() || !now.Known():
	case b.Volume != now.Volume || b.CreatedUnixNs != now.CreatedUnixNs:
		return status.Errorf(status.Fenced, "%s is not the disk that this client had open under that name: %w", name, ErrOtherData)
	case b.History < now.History:
		return status.Errorf(status.Fenced, "volume %s was rolled back, restored or recovered after this client had opened it: %w", name, ErrOtherData)
	}
	return nil
}
