package client

import (
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file distinguishes a slow leader from a dead one. Resending a command only adds an entry to
// the log of a leader that is already behind, so an attempt continues past its timeout while the
// node confirms that it leads. Where the node cannot confirm that, as on a slow network, the
// timeouts back off.

const (
	maxTry     = 30 * time.Second       // limit of an extended attempt
	probeWait  = 500 * time.Millisecond // for a node to confirm that it leads
	probeEvery = time.Second
)

// call makes one request and returns the kind, the detail and the leader hint of the reply.
type call func(context.Context, pb.MetaClient) (kind status.Kind, detail, leader string, err error)

// backedOff returns the timeout of an attempt after the given number of timeouts. The first retry
// gets the same time, because the other nodes keep pointing to a dead leader until they have
// elected a new one.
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
		err = status.Errorf(status.Timeout, "metadata node %s did not respond in time", addr)
	}
	if status.Of(err) == status.Timeout {
		if w.timeouts == nil {
			w.timeouts = map[string]int{}
		}
		w.timeouts[addr]++
	}
	return kind, detail, leader, err
}

// confirmsLeading reports whether a node confirms that it leads. It returns false only after
// probeWait.
func confirmsLeading(ctx context.Context, m pb.MetaClient) bool {
	ctx, cancel := context.WithTimeout(ctx, probeWait)
	defer cancel()
	var trailer metadata.MD
	rep, err := m.Node(ctx, &pb.NodeRequest{}, grpc.Trailer(&trailer))
	if rep.GetLeader() || err != nil && len(trailer[access.LeadsTrailer]) > 0 { // a tenant's users get only the trailer
		return true
	}
	<-ctx.Done()
	return false
}
