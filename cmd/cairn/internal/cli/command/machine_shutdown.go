package command

import (
	"context"
	"fmt"
	"time"

	"github.com/cairnstore/cairn/internal/systemd"
)

// closeWait is the time that a daemon needs to stop after BeforeShutdown.
const closeWait = time.Minute

// GuestServer is a daemon that guests need until they have moved or stopped.
type GuestServer interface {
	// BeforeShutdown returns when guests no longer need the daemon, and at the latest when ctx ends.
	BeforeShutdown(ctx context.Context, progress func(string))
	// ShutdownLimit returns how long that may take.
	ShutdownLimit() time.Duration
}

// Stopping is called when a daemon has been told to stop. If the reason is a shutdown of the machine, it
// gives the daemon the time that its guests need. Otherwise the daemon is probably restarting, guests
// keep running, and it returns at once.
func (s *Startup) Stopping(daemon GuestServer) {
	ask := systemd.ShuttingDown
	if d, ok := daemon.(interface{ ShuttingDown() (bool, error) }); ok { // it may no longer be root
		ask = d.ShuttingDown
	}
	shutdown, err := ask()
	if err != nil {
		s.log.Warn("cannot tell whether the machine is shutting down; leaving guests running", "err", err)
	}
	if shutdown {
		s.beforeShutdown(daemon)
	}
}

func (s *Startup) beforeShutdown(daemon GuestServer) {
	limit := daemon.ShutdownLimit()
	s.log.Info("the machine is shutting down", "limit", limit)
	s.send(fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d", (limit + closeWait).Microseconds()))
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	daemon.BeforeShutdown(ctx, func(state string) {
		s.log.Info(state)
		s.send("STATUS=" + state)
	})
}
