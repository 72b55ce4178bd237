package host

import (
	"context"
	"fmt"
	"time"

	"github.com/cairnstore/cairn/internal/allowance"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	descriptorPoll     = 6 * time.Second
	descriptorNewsRest = 10 * time.Minute // between two events
)

// watchDescriptors writes to the event log when the host runs out of file descriptors. Nobody can connect
// to ask it then, but its own connection to the metadata service still works.
func (h *Host) watchDescriptors(ctx context.Context) {
	var told time.Time
	for linux.Sleep(ctx, linux.UntilNext(descriptorPoll)) == nil {
		short := allowance.CheckDescriptors()
		if short == nil || time.Since(told) < descriptorNewsRest {
			continue
		}
		what := fmt.Sprintf("host %s cannot open files or connections: %v; raise that limit", h.cfg.Name, short)
		h.log.Error(what)
		if _, err := h.meta.Do(ctx, &pb.Command{Op: &pb.Command_Note{Note: &pb.Note{What: what}}}); err == nil {
			told = time.Now()
		}
	}
}
