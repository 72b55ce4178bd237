package client

import (
	"context"
	"fmt"
	"io"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file implements reads. A reply that is too large for one message is streamed in parts, all
// from one snapshot of the state. If a node fails partway, the client discards the parts received
// so far and starts again with another node.

// partTimeout is the timeout for the next part from a node that has already replied.
const partTimeout = 10 * time.Second

// Query performs a linearizable read. Its error carries the status kind of the reply.
func (c *Client) Query(ctx context.Context, req *pb.QueryRequest) (*pb.QueryReply, error) {
	rep := &pb.QueryReply{}
	err := c.read(ctx, req, func(part *pb.QueryReply) error {
		rep = part
		return nil
	}, func(part []byte, first bool) error {
		if first {
			rep = &pb.QueryReply{}
		}
		return add(rep, part)
	})
	if err != nil {
		return nil, err
	}
	return rep, nil
}

// Each is like Query for a reply that may be large. It passes the parts to take in order, without
// keeping them. first is true when the reply begins or restarts, and earlier parts must then be
// discarded. If an ancestor spans several parts, only the first has its volume. An error from take
// stops the read and is returned.
func (c *Client) Each(ctx context.Context, req *pb.QueryRequest, take func(part *pb.QueryReply, first bool) error) error {
	return c.read(ctx, req, func(part *pb.QueryReply) error { return take(part, true) }, func(b []byte, first bool) error {
		part := &pb.QueryReply{}
		if err := proto.Unmarshal(b, part); err != nil {
			return err
		}
		return take(part, first)
	})
}

// read passes a single-message reply to whole, and a streamed reply to take, part by part.
func (c *Client) read(ctx context.Context, req *pb.QueryRequest, whole func(*pb.QueryReply) error, take func(part []byte, first bool) error) error {
	req = proto.CloneOf(req)
	req.Parts = true
	if req.Task == nil {
		req.Task = c.cfg.Task
	}
	if req.Trust == 0 {
		req.Trust = c.keys.Asks()
	}
	var failed error // from the caller's callback
	err := c.ask(ctx, tryTimeout, func(short context.Context, m pb.MetaClient) (status.Kind, string, string, error) {
		rep, err := m.Query(short, req)
		if err == nil {
			c.keys.Learn(rep.Trust)
		}
		if err == nil && rep.Status == 0 && !rep.Parts && !req.GetCluster() {
			if kind, why := c.checkRelease(short, m, rep.StateVersion); kind != status.OK {
				return kind, why, "", nil
			}
		}
		switch {
		case err == nil && rep.Parts:
			var last *pb.ReplyPart
			last, failed, err = parts(ctx, m, req, take)
			return status.Kind(last.GetStatus()), last.GetDetail(), last.GetLeader(), err
		case err == nil && rep.Status == 0:
			failed = whole(rep)
		}
		return status.Kind(rep.GetStatus()), rep.GetDetail(), rep.GetLeader(), err
	})
	if err != nil {
		return err
	}
	return failed
}

// parts reads a streamed reply from one node. It returns the last part, which has a status if the
// node failed.
func parts(ctx context.Context, m pb.MetaClient, req *pb.QueryRequest, take func(part []byte, first bool) error) (last *pb.ReplyPart, failed, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	late := time.AfterFunc(partTimeout, func() { cancel(status.Timeout) })
	defer late.Stop()
	stream, err := m.Parts(ctx, req)
	if err != nil {
		return nil, nil, err
	}
	for first := true; ; first = false {
		late.Reset(partTimeout)
		part, err := stream.Recv()
		late.Stop()
		switch {
		case err == io.EOF:
			return last, nil, nil
		case err != nil && context.Cause(ctx) == status.Timeout:
			return nil, nil, status.Timeout
		case err != nil:
			return nil, nil, err
		case part.Status != 0:
			return part, nil, nil
		}
		if failed := take(part.Reply, first); failed != nil {
			return nil, failed, nil
		}
		last = part
	}
}

// add merges a part into its reply.
func add(rep *pb.QueryReply, part []byte) error {
	n := len(rep.Origins)
	if err := (proto.UnmarshalOptions{Merge: true}).Unmarshal(part, rep); err != nil {
		return err
	}
	kept := rep.Origins[:n]
	for _, o := range rep.Origins[n:] {
		if o.Volume == nil && len(kept) > 0 { // continuation of the previous ancestor
			kept[len(kept)-1].Chunks = append(kept[len(kept)-1].Chunks, o.Chunks...)
		} else {
			kept = append(kept, o)
		}
	}
	rep.Origins = kept
	return nil
}

// mapApart makes a command omit a large chunk map from its result, and reports whether the caller
// had wanted the map included.
func mapApart(cmd *pb.Command) (wanted bool) {
	switch op := cmd.Op.(type) {
	case *pb.Command_Attach:
		wanted, op.Attach.MapApart = !op.Attach.MapApart, true
	case *pb.Command_HandOver:
		wanted, op.HandOver.MapApart = !op.HandOver.MapApart, true
	}
	return wanted
}

// withMap adds the chunk map to the result of an attach or handover. For an attach it also
// refreshes the volume, because the current map refers to the current members.
func (c *Client) withMap(ctx context.Context, res *pb.Result, attach bool) (*pb.Result, error) {
	v := res.Volume
	rep, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: fmt.Sprintf("id:%d", v.Id)}, WithChunks: true})
	switch {
	case err != nil:
		return nil, status.Errorf(status.Unknown, "the command for volume %s was applied, but its chunk map could not be read: retry (%w)", v.Name, err)
	case attach:
		if res.Volume = rep.Volumes[0]; res.Volume.Epoch != v.Epoch {
			return nil, overtaken(v, res.Volume)
		}
	}
	res.Chunks = rep.Chunks
	return res, nil
}

// overtaken returns the error for an attach whose epoch ended before its map was read.
func overtaken(was, is *pb.Volume) error {
	return status.Errorf(status.Fenced, "epoch %d of volume %s has ended (now %d, held by host %q)", was.Epoch, was.Name, is.Epoch, is.HolderHost)
}
