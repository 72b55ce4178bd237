// This file commits commands exactly once, using sessions with sequence numbers.

package client

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

// session is a numbered sequence of commands. The numbers have no gaps, so only one command is in
// flight, and an unknown outcome is resolved before the next number is used.
type session struct {
	name string // "": not opened
	seq  uint64 // last number with a known outcome
	// doubt means that number seq+1 was sent and its command may still be applied.
	doubt bool
	// version is a state version that the cluster has reached, so every later leader knows it.
	version uint32
}

// Do commits one command and returns its result. The outcome is known unless the error's kind is
// Unknown. Do retries until ctx ends, and does not modify cmd. A command that is too new for the
// leader, or for the cluster's state version, fails with Unsupported. If the command changes what
// stores record of a volume, Do also waits for one of them, and may return the result with ErrUnrecorded.
func (c *Client) Do(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	cmd = proto.Clone(cmd).(*pb.Command)
	if cmd.Who == "" {
		cmd.Who = c.cfg.Who
	}
	if cmd.Task == nil {
		cmd.Task = c.cfg.Task
	}
	wanted := mapApart(cmd)
	res, err := c.commit(ctx, cmd)
	if state.GuestWaitsFor(cmd) && status.Of(err) == status.IO {
		return nil, status.New(status.Unavailable, err.Error())
	}
	if err == nil {
		if err := c.awaitRecords(ctx, cmd, res); err != nil {
			return res, err
		}
	}
	if err != nil || !wanted || !res.MapApart {
		return res, err
	}
	return c.withMap(ctx, res, cmd.GetAttach() != nil)
}

func (c *Client) commit(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	s, err := c.take(ctx)
	if err != nil {
		return nil, err
	}
	defer c.give(s)
	for {
		if err := c.ready(ctx, s); err != nil {
			return nil, err
		}
		res, err := c.number(ctx, s, cmd)
		if !errors.Is(err, status.Expired) {
			return res, err
		}
		doubt := s.doubt
		*s = session{}
		if doubt {
			return nil, err
		}
		// The command was not applied, so it is safe to retry in a new session.
	}
}

// Open opens a session in advance, so that the next command takes one commit instead of two. Only
// latency-sensitive callers need it.
func (c *Client) Open(ctx context.Context) error {
	s, err := c.take(ctx)
	if err != nil {
		return err
	}
	defer c.give(s)
	return c.ready(ctx, s)
}

// take waits for a free slot and returns an unused session.
func (c *Client) take(ctx context.Context) (*session, error) {
	select {
	case c.slots <- struct{}{}:
	default:
		select {
		case c.slots <- struct{}{}:
		case <-ctx.Done():
			return nil, status.Errorf(status.Unavailable, "the command was not sent: this client has %d others pending (%w)", maxSessions, ctx.Err())
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	n := len(c.free)
	if n == 0 {
		return &session{}, nil
	}
	s := c.free[n-1]
	c.free = c.free[:n-1]
	return s, nil
}

func (c *Client) give(s *session) {
	c.mu.Lock()
	c.free = append(c.free, s)
	c.mu.Unlock()
	<-c.slots
}

// ready opens the session if necessary, and resolves an unknown outcome by sending an empty command
// with the same number. Either the original was applied after all or the empty one uses up the
// number, so a delayed copy of the original can no longer take effect.
func (c *Client) ready(ctx context.Context, s *session) error {
	if s.doubt {
		_, err := c.number(ctx, s, &pb.Command{Who: c.cfg.Who})
		switch {
		case errors.Is(err, status.Expired):
			*s = session{}
		case s.doubt:
			return &status.Error{Kind: status.Unavailable, Text: "the command was not sent because an earlier one is still pending: " + err.Error(), Err: err}
		}
	}
	if s.name != "" {
		return nil
	}
	var id [16]byte
	_, _ = rand.Read(id[:]) // crypto/rand.Read never fails
	name := hex.EncodeToString(id[:])
	open := &pb.Command{Session: name, Who: c.cfg.Who, Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}}
	err := c.ask(ctx, tryTimeout, func(ctx context.Context, m pb.MetaClient) (status.Kind, string, string, error) {
		res, err := m.Do(ctx, open)
		if s.version = res.GetFormatInUse(); err == nil && res.Status == 0 {
			if kind, why := c.checkRelease(ctx, m, s.version); kind != status.OK {
				return kind, why, "", nil
			}
		}
		return status.Kind(res.GetStatus()), res.GetDetail(), res.GetLeader(), err
	})
	if err == nil {
		s.name = name
	}
	return err
}

// number sends cmd with the session's next sequence number until its outcome is known or ctx ends.
func (c *Client) number(ctx context.Context, s *session, cmd *pb.Command) (*pb.Result, error) {
	cmd.Session, cmd.Seq = s.name, s.seq+1
	nothing := &pb.Command{Session: cmd.Session, Seq: cmd.Seq, Who: cmd.Who}
	var res *pb.Result
	var refused error // why the command is no longer sent, although an earlier attempt may be applied
	err := c.ask(ctx, timeoutOf(cmd), func(ctx context.Context, m pb.MetaClient) (status.Kind, string, string, error) {
		send := cmd
		if refused != nil {
			send = nothing
		}
		var err error
		if res, err = s.send(ctx, m, send); err != nil {
			s.doubt = true
			return 0, "", "", err
		}
		kind := status.Kind(res.Status)
		switch {
		case kind == status.Expired, res.Refused && (kind == status.Unavailable || !s.doubt):
			// This attempt was not applied, which says nothing about earlier attempts.
		case res.Refused:
			refused = reason.FromReply(res)
			kind = status.Unavailable // continue, to resolve the sequence number
		case kind == status.Unknown || kind == status.Unavailable:
			s.doubt = true
		default:
			s.doubt = false
			s.seq++
		}
		return kind, res.Detail, res.Leader, nil
	})
	switch {
	case err == nil:
		return res, nil
	case s.doubt:
		return nil, &status.Error{Kind: status.Unknown, Text: "the outcome of the command is unknown: " + err.Error(), Err: err}
	case refused != nil && status.Of(err) == status.Unsupported:
		return nil, refused
	}
	return nil, reason.With(res.GetReason(), err)
}

// timeoutOf returns the timeout of one attempt. Attach and detach get longer, because they wait for
// leases.
func timeoutOf(cmd *pb.Command) time.Duration {
	switch cmd.Op.(type) {
	case *pb.Command_Attach, *pb.Command_Detach:
		return waitTimeout
	}
	return tryTimeout
}
