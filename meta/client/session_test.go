package client

import (
	"context"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// refusingNode refuses every command, except that it may open sessions.
type refusingNode struct {
	pb.UnimplementedMetaServer
	kind   status.Kind
	detail string
	opens  bool
}

func (n *refusingNode) Do(_ context.Context, cmd *pb.Command) (*pb.Result, error) {
	if n.opens && cmd.GetOpenSession() != nil {
		return &pb.Result{}, nil
	}
	return &pb.Result{Status: uint32(n.kind), Detail: n.detail, Refused: true}, nil
}

func TestMetadataDiskDoesNotFailGuests(t *testing.T) {
	for _, c := range []struct {
		kind, want status.Kind
		detail     string
	}{
		{status.IO, status.Unavailable, "reading the metadata state: input/output error"},
		{status.NoSpace, status.NoSpace, "tenant acme would use 2 GiB including replicas, over its quota of 1 GiB"},
	} {
		for _, opens := range []bool{true, false} {
			ctx, client := clientOf(t, serve(t, &refusingNode{kind: c.kind, detail: c.detail, opens: opens}))
			if _, err := client.Do(ctx, &pb.Command{Op: &pb.Command_Allocate{Allocate: &pb.Allocate{}}}); status.Of(err) != c.want {
				t.Errorf("an allocation is %v, want %v: %v", status.Of(err), c.want, err)
			}
			if _, err := client.Do(ctx, &pb.Command{Op: &pb.Command_Note{Note: &pb.Note{}}}); status.Of(err) != c.kind {
				t.Errorf("another command is %v, want %v: %v", status.Of(err), c.kind, err)
			}
		}
	}
}
