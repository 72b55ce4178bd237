// This file lists the faults that the service works around. `cairn status` does not know this machine.

package device

import (
	"fmt"
	"strings"

	"github.com/cairnstore/cairn/internal/retry"
)

// The kinds of faults. $name stands for the volume.
const (
	noteFailover   = "volume $name lost its gateway in the last day"
	noteReattach   = "cannot reattach volume $name yet"
	noteMove       = "cannot move volume $name to a better gateway"
	noteSize       = "cannot check whether volume $name has grown"
	noteBlock      = "the block device of volume $name is no longer reconnected"
	noteLeft       = "the cluster may still have volume $name attached for this machine"
	noteCredential = "cannot update the credential"
	noteUnsaved    = "new programs are refused"
	noteServer     = "the NBD server has stopped"
)

// note lists a fault for a day. A nil error removes it.
func (s *Service) note(kind, volume string, err error) {
	s.retries.Remember(retry.Work{Kind: kind, Name: volume}, err)
}

// forgetFaults removes the faults that end with an attachment.
func (s *Service) forgetFaults(volume string) {
	for _, kind := range []string{noteFailover, noteMove, noteSize, noteBlock} {
		s.note(kind, volume, nil)
	}
}

// faults returns a line for each fault.
func (s *Service) faults() string {
	var b strings.Builder
	b.WriteString(s.retries.Lines())
	for _, t := range s.audit.Troubles() {
		fmt.Fprintf(&b, "the audit log needs attention: %s: %s\n", t.Problem, t.Advice)
	}
	return b.String()
}
