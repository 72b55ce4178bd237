// This file implements Watch, which follows changes of the metadata across node failures.

package client

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const watchSilence = 10 * time.Second // switch nodes after this much silence; a node sends a reply every 3 s

// watchBackoff spaces the attempts to watch a node.
var watchBackoff = retry.Backoff{First: 100 * time.Millisecond, Max: 2 * time.Second}

// Watch calls fn with the changes after a revision (0 for new changes only), in order, from any
// reachable node, until ctx ends or fn returns an error. A reply with Resync means that changes may
// have been missed. The first reply always has it, unless the watch resumes from a revision that a
// node still remembers. A recently started node remembers little, so Watch tries the others before
// it accepts a resync. A caller without permission gets an error.
func (c *Client) Watch(ctx context.Context, after uint64, fn func(*pb.WatchReply) error) error {
	pause, vain := watchBackoff.First, 0
	turn := rand.IntN(1 << 16) // spreads watchers over the nodes
	for {
		addrs := c.addrs()
		if len(addrs) == 0 {
			return status.Errorf(status.Invalid, "no metadata node address is configured: specify a local cluster's directory or its metadata nodes")
		}
		vain++
		heard, err := c.watchOne(ctx, addrs[turn%len(addrs)], &after, vain >= len(addrs), fn)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err == errForgotten:
			turn++
			continue
		case err != nil:
			return err
		case c.keys.ShutOut() && !strings.HasPrefix(c.keys.Name(), keyring.AnyHost) && !strings.HasPrefix(c.keys.Name(), keyring.AnyMeta): // a machine may be readmitted
			return errShutOut(c.keys.Name())
		case heard:
			pause, vain = watchBackoff.First, 0
		default:
			pause = watchBackoff.Next(pause)
		}
		turn++
		t := time.NewTimer(pause)
		select {
		case <-t.C:
		case <-ctx.Done():
			t.Stop()
			return ctx.Err()
		}
	}
}

// refusal returns err as a permission error, which every node would repeat, or nil if it is another
// kind of error.
func refusal(err error) error {
	if gstatus.Code(err) != codes.PermissionDenied {
		return nil
	}
	return status.New(status.Permission, gstatus.Convert(err).Message())
}

// errForgotten means that a node no longer has the changes after a revision.
var errForgotten = errors.New("the node no longer has the requested changes")

// watchOne follows one node until the stream ends. last means that no other node has the changes
// after the revision. The error is fn's, a refusal, or errForgotten.
func (c *Client) watchOne(ctx context.Context, addr string, after *uint64, last bool, fn func(*pb.WatchReply) error) (heard bool, _ error) {
	conn, err := c.conn(addr)
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	quiet := time.AfterFunc(watchSilence, cancel)
	defer quiet.Stop()
	st, err := pb.NewMetaClient(conn).Watch(ctx, &pb.WatchRequest{After: *after})
	if err != nil {
		return false, refusal(err)
	}
	for {
		rep, err := st.Recv()
		if err != nil && refusal(err) != nil {
			return heard, refusal(err)
		}
		if err != nil {
			return heard, nil // another node resumes from the same revision
		}
		quiet.Reset(watchSilence)
		if rep.Detail != "" {
			return heard, nil
		}
		if rep.Resync && *after > 0 && !heard && !last {
			return false, errForgotten
		}
		heard = true
		if err := fn(rep); err != nil {
			return heard, err
		}
		*after = rep.Revision
	}
}
