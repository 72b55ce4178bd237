package client

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A slow node is not a dead one. Sending a command again only adds an entry to the log of
// a leader that is already behind, so a try outlasts its timeout while the node confirms
// that it leads. Where it cannot, as on a slow network, repeated timeouts back off.

const (
	maxTry     = 30 * time.Second       // bounds an extended try
	probeWait  = 500 * time.Millisecond // for a node to confirm that it leads
	probeEvery = time.Second
)

// call makes one request and returns the kind, the detail and the leader hint of the reply.
type call func(context.Context, pb.MetaClient) (kind status.Kind, detail, leader string, err error)

// backedOff is the timeout of a try after so many have timed out. The first repetition gets
// the same time: the other nodes name a dead leader until they have elected a new one.
func backedOff(timeout time.Duration, timeouts int) time.Duration {
	return max(timeout, min(timeout<<min(max(timeouts-1, 0), 8), maxTry))
}

// try makes one call to the node at addr.
func (w *walk) try(ctx context.Context, addr string, m pb.MetaClient, timeout time.Duration, do call) (kind status.Kind, detail, leader string, err error) {
	timeout = backedOff(timeout, w.timeouts[addr])
	ctx, cancel := context.WithTimeout(ctx, max(timeout, maxTry))
	defer cancel()
	var led, silent atomic.Bool
	if timeout < maxTry {
		defer time.AfterFunc(timeout-probeWait, func() {
			for confirmsLeading(ctx, m) {
				led.Store(true)
				linux.Sleep(ctx, probeEvery)
			}
			silent.Store(ctx.Err() == nil)
			cancel()
		}).Stop()
	}
	kind, detail, leader, err = do(ctx, m)
	if led.Load() {
		w.led = time.Now()
	}
	if err != nil && silent.Load() {
		err = status.Errorf(status.Timeout, "metadata node %s did not answer in time", addr)
	}
	if status.Of(err) == status.Timeout {
		if w.timeouts == nil {
			w.timeouts = map[string]int{}
		}
		w.timeouts[addr]++
	}
	return kind, detail, leader, err
}

// confirmsLeading asks a node whether it leads. Any other outcome takes probeWait.
func confirmsLeading(ctx context.Context, m pb.MetaClient) bool {
	ctx, cancel := context.WithTimeout(ctx, probeWait)
	defer cancel()
	if rep, err := m.Node(ctx, &pb.NodeRequest{}); err == nil && rep.Leader {
		return true
	}
	<-ctx.Done()
	return false
}
