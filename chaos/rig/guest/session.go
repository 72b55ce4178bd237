package guest

import (
	"context"
	"strings"
)

// Session is a console connection that follows a guest when it migrates or restarts on another
// host. The zero value is disconnected. A Session is not safe for concurrent use.
type Session struct {
	*Console // nil while disconnected

	socket string
}

// Connect logs in at the guest's current console socket, unless it is already connected there.
func (s *Session) Connect(ctx context.Context, socket string) error {
	if s.Console != nil && s.socket == socket {
		return nil
	}
	_ = s.Close() // the guest has left that console
	con, err := Dial(ctx, socket)
	if err != nil {
		return err
	}
	s.Console, s.socket = con, socket
	return nil
}

// Shell is like Must, but trims white space from the output. The session must be connected.
func (s *Session) Shell(ctx context.Context, command string) (string, error) {
	out, err := s.Must(ctx, command)
	return strings.TrimSpace(out), err
}

// Close disconnects the session if it is connected.
func (s *Session) Close() error {
	con := s.Console
	if con == nil {
		return nil
	}
	s.Console = nil
	return con.Close()
}
