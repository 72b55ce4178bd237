package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"
)

const (
	// startupWait limits how long a starting daemon holds back the units that are ordered after it.
	// A host may wait indefinitely for a quorum, which must not block the boot, logins, or the
	// administrator who is about to start the next machine.
	startupWait = 20 * time.Second

	notifyWait = 5 * time.Second
)

// Startup reports the start of a daemon to systemd, with the protocol of sd_notify(3).
type Startup struct {
	socket string    // empty unless the unit has Type=notify
	parent io.Writer // replaces socket in a child of the unit's main process
	log    *slog.Logger
	late   *time.Timer

	mu    sync.Mutex
	ready bool
}

// Starting begins the start of a daemon. If it takes longer than startupWait, systemd is told to
// proceed, and the daemon keeps starting.
func Starting(log *slog.Logger) *Startup { return StartingBelow(nil, log) }

// StartingBelow is Starting for a daemon whose parent process, if not nil, passes its messages to a Relay.
func StartingBelow(parent io.Writer, log *slog.Logger) *Startup {
	s := &Startup{parent: parent, socket: os.Getenv("NOTIFY_SOCKET"), log: log}
	Must(os.Unsetenv("NOTIFY_SOCKET")) // child processes must not report for the daemon
	s.late = time.AfterFunc(startupWait, s.overdue)
	return s
}

// Relay returns a function that sends a message to systemd, or nil if systemd expects none.
func Relay(log *slog.Logger) func(message string) {
	if socket := os.Getenv("NOTIFY_SOCKET"); socket != "" {
		return (&Startup{socket: socket, log: log}).send
	}
	return nil
}

func (s *Startup) overdue() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.ready {
		s.notify("still starting: opening its data, or waiting for a quorum of metadata nodes")
	}
}

// Ready reports that the daemon serves, to systemd and on the standard output.
func (s *Startup) Ready() {
	s.Done("serving")
	fmt.Println("ready")
}

// Done ends the start, with a state for `systemctl status` to show.
func (s *Startup) Done(state string) {
	s.late.Stop()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ready = true
	s.notify(state)
}

// Result returns the error with which a daemon exits. A start that fails after the daemon was told to stop
// was interrupted, which is no failure.
func (s *Startup) Result(ctx context.Context, err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil || s.ready || ctx.Err() == nil {
		return err
	}
	s.log.Info("stopped while starting", "at", err)
	return nil
}

func (s *Startup) notify(state string) { s.send("READY=1\nSTATUS=" + state) }

func (s *Startup) send(message string) {
	if s.socket == "" {
		return
	}
	if err := s.write(message); err != nil {
		s.log.Warn("cannot notify systemd", "message", message, "err", err)
	}
}

func (s *Startup) write(message string) error {
	if s.parent != nil {
		_, err := io.WriteString(s.parent, message)
		return err
	}
	conn, err := net.Dial("unixgram", s.socket)
	if err == nil {
		if err = conn.SetDeadline(time.Now().Add(notifyWait)); err == nil {
			_, err = fmt.Fprint(conn, message)
		}
		err = errors.Join(err, conn.Close())
	}
	return err
}
