// This file watches a task, and marks the calls of one.

package client

import (
	"context"
	"slices"

	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/proto/pb"
)

// WatchTask returns a channel that receives a value soon after a task has changed in more than its
// progress, until ctx ends. A receiver then queries the task. It should also poll: the reason why a
// task is queued changes without notice.
func (c *Client) WatchTask(ctx context.Context, id uint64) <-chan struct{} {
	changed := make(chan struct{}, 1)
	go func() {
		_ = c.Watch(ctx, 0, func(rep *pb.WatchReply) error { // if the watch is refused, polling remains
			if rep.Resync || slices.ContainsFunc(rep.Changes, func(c *pb.Change) bool { return c.GetTask() == id }) {
				select {
				case changed <- struct{}{}:
				default:
				}
			}
			return nil
		})
	}()
	return changed
}

// asTask marks the calls to hosts of a client that acts as a task.
func (c *Client) asTask(ctx context.Context) context.Context {
	if c.cfg.Task == nil {
		return ctx
	}
	return access.AsTask(ctx, c.cfg.Task)
}
