package admin

import (
	"testing"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/cmd/cairn/internal/history"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestActivityIgnoresAFencedAttachment(t *testing.T) {
	a := &Activity{}
	a.Counts = map[string]history.Counts{}
	a.add(&pb.HostStatusReply{Attachments: []*pb.AttachmentStatus{{Volume: "v", State: "serving", ReadOps: 7}}})
	a.add(&pb.HostStatusReply{Attachments: []*pb.AttachmentStatus{{Volume: "v", State: volume.Ended.String() + ": fenced", ReadOps: 1, Replicas: []*pb.ReplicaStatus{{State: "lost"}}}}})
	if a.Counts["v"].ReadOps != 7 || len(a.Out) != 0 {
		t.Errorf("%+v", a)
	}
}
