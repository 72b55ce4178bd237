// This file reports to the metadata service which users' keys a daemon has seen.

package client

import (
	"context"
	"log/slog"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

// keyUseEvery is the least time between two reports of a daemon.
const keyUseEvery = time.Minute

// KeyName returns this client's name in the key list, or "" if it has none.
func (c *Client) KeyName() string { return c.keys.Name() }

// ReportKeyUse reports the users' keys that the daemon with this client's key ring has seen, until
// ctx ends.
func (c *Client) ReportKeyUse(ctx context.Context, log *slog.Logger) {
	for linux.Sleep(ctx, keyUseEvery) == nil {
		err := c.cfg.Keys.ReportUse(time.Now(), func(uses []*pb.KeyUse) error {
			ctx, cancel := context.WithTimeout(ctx, keyUseEvery)
			defer cancel()
			_, err := c.Do(ctx, &pb.Command{Op: &pb.Command_RecordKeyUse{RecordKeyUse: &pb.RecordKeyUse{Uses: uses}}})
			return err
		})
		if err != nil && ctx.Err() == nil {
			log.Debug("cannot report the use of users' keys; will retry", "err", err)
		}
	}
}
