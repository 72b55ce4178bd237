package volumeops

import (
	"context"
	"errors"
	"io"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Diff calls tell for each range that differs between two snapshots of a volume, in order of
// offset.
func (s VolumeService) Diff(ctx context.Context, r *pb.DiffRequest, tell func(*pb.Range) error) error {
	told := uint64(0) // end of the ranges reported so far; a retry restarts the list
	each := func(x *pb.Range) error {
		end := x.Offset + x.Length
		if end <= told {
			return nil
		}
		from := max(x.Offset, told)
		told = end
		return tell(&pb.Range{Offset: from, Length: end - from, Zero: x.Zero})
	}
	return s.WhileAttached(ctx, r.Volume, func(host string) error {
		h, err := s.Meta.Host(ctx, host)
		if err != nil {
			return err
		}
		conn, err := s.Meta.DialHost(h.Host)
		if err != nil {
			return err
		}
		return errors.Join(readDiff(ctx, conn, h.Host, r, each), conn.Close())
	})
}

func readDiff(ctx context.Context, conn *grpc.ClientConn, h *pb.Host, r *pb.DiffRequest, each func(*pb.Range) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := pb.NewHostControlClient(conn).DiffVolume(ctx, r)
	for err == nil {
		var rep *pb.DiffReply
		if rep, err = stream.Recv(); err != nil {
			break
		}
		if err := status.New(status.Kind(rep.Status), rep.Detail); err != nil {
			return err
		}
		for _, x := range rep.Ranges {
			if err := each(x); err != nil {
				return err
			}
		}
	}
	switch {
	case errors.Is(err, io.EOF):
		return nil
	case status.Of(err) == status.Unavailable:
		return status.Errorf(status.Unavailable, "host %s at %s is unreachable: check that it is running", h.Name, h.ControlAddr)
	}
	return err
}
