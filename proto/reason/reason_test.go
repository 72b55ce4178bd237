package reason

import (
	"errors"
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestReasonSurvivesRewordingAndWrapping(t *testing.T) {
	want, held := &pb.Reason{Code: pb.Reason_VOLUME_HELD, Volume: "v", Host: "h"}, uint32(status.Held)
	const text = "volume w is in use by VM x" // the words of another reason
	for _, rep := range []Reply{
		&pb.Result{Status: held, Detail: text, Reason: want},
		&pb.HostReply{Status: held, Detail: text, Reason: want},
		&pb.CutReply{Status: held, Detail: text, Reason: want},
		&pb.ChangeVMReply{Status: held, Detail: text, Reason: want},
	} {
		err := errors.Join(fmt.Errorf("start: %w", FromReply(rep)))
		if !proto.Equal(Of(err), want) || status.Of(err) != status.Held || err.Error() != "start: "+text {
			t.Errorf("%T: %q of kind %v has reason %v", rep, err, status.Of(err), Of(err))
		}
	}
	if err := FromReply(&pb.Result{Reason: want}); err != nil || Of(err) != nil {
		t.Errorf("a success became %v", err)
	}
}

func TestStoredRefusals(t *testing.T) {
	for _, c := range []struct {
		kind status.Kind
		text string
		want *pb.Reason
	}{
		{status.Held, "clone c is being flattened, which a snapshot would prevent: try again", &pb.Reason{Code: pb.Reason_FLATTENING}},
		{status.Held, "VM a is running: stop it first with `cairn vm stop a`", &pb.Reason{Code: pb.Reason_VM_NOT_STOPPED}},
		{status.NoSpace, "tenant t would have VMs with 5 vCPUs, over its quota of 4", &pb.Reason{Code: pb.Reason_VM_QUOTA, Tenant: "t"}},
		{status.NoSpace, "tenant t would use 3 GiB including replicas", &pb.Reason{Code: pb.Reason_QUOTA, Tenant: "t"}},
		{status.Held, "snapshot s of volume v has a size of 1 GiB: delete it before you shrink", &pb.Reason{Code: pb.Reason_SNAPSHOT_TOO_LARGE, Snapshot: "s"}},
		{status.Held, "snapshot s of volume v has 1 GiB: delete it before the volume gets smaller", &pb.Reason{Code: pb.Reason_SNAPSHOT_TOO_LARGE, Snapshot: "s"}},
		{status.Held, "VM a: attach volume v: volume v is held by host h (session s)", &pb.Reason{Code: pb.Reason_VOLUME_HELD, Volume: "v", Host: "h"}},
		{status.Held, "VM a: volume v is in use by VM b", &pb.Reason{Code: pb.Reason_VOLUME_IN_USE, Volume: "v", Vm: "b"}},
		{status.Held, "volume v is held by host h, whose gateway repairs it", nil},
		{status.Held, "snapshot s of volume v has clones that read from it: c", nil},
		{status.NotFound, "tenant t does not exist", nil},
	} {
		err := status.New(c.kind, c.text)
		if got := Of(err); !proto.Equal(got, c.want) {
			t.Errorf("%q: %v, want %v", c.text, got, c.want)
		}
		if IsQuotaOf(err, "t") != (c.kind == status.NoSpace) || IsQuotaOf(err, "other") {
			t.Errorf("%q is attributed to the wrong tenant", c.text)
		}
	}
}
