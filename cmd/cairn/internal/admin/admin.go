// Package admin does what an administrator asks of a whole cluster, in as many steps as
// it takes.
//
// Duty: operations over the metadata service and the hosts, which leave nothing half done
// when they fail or are asked again. Layer: F5. It parses no flags and prints no tables:
// what there is to say meanwhile goes through the session.
package admin

import (
	"context"
	"time"

	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// shortWait bounds what an operation does in passing.
const shortWait = 30 * time.Second

// Session is an admin's way to a cluster.
type Session struct {
	Meta  *metaclient.Client
	Lines *Lines                           // nil: each question to a host has a connection of its own
	Who   string                           // for the event log
	Say   func(format string, args ...any) // to the person: what was done, or is waited for
	// Progress begins to show how much of total bytes is done.
	Progress func(what string, total int64) Progress

	silent map[string]string // hosts that did not answer when asked for a VM, and what is said of it
}

// Do gives metadata a command whose answer is only whether it was done.
func (s *Session) Do(ctx context.Context, c *pb.Command) error {
	_, err := s.Meta.Do(ctx, c)
	return err
}

// uncut is for a short step that an interrupt must not cut: it might still be done, and
// nobody would take it back.
func uncut(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), shortWait)
}

// Progress is shown to the person while an operation goes on.
type Progress interface {
	Add(n int64)
	Finish(err error)
}
