package state

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

// checkReason requires that a result's code and its text give the same reason. Older releases have
// only the text, and so has the stored result of a retried command.
func (c *cluster) checkReason(res *pb.Result) *pb.Result {
	if fromText := reason.Of(status.New(status.Kind(res.Status), res.Detail)); !proto.Equal(res.Reason, fromText) {
		c.t.Fatalf("%q has reason %v, but its text gives %v", res.Detail, res.Reason, fromText)
	}
	return res
}

func TestReasonIsReturnedButNotStored(t *testing.T) {
	c := fourHosts(t)
	cmd, want := attach("v", "host-2", false), &pb.Reason{Code: pb.Reason_VOLUME_HELD, Volume: "v", Host: "host-1"}
	if res := c.do(cmd); !proto.Equal(res.Reason, want) {
		t.Errorf("result: %v", res)
	}
	if retry := c.raw(cmd); !proto.Equal(retry.Reason, want) {
		t.Errorf("result of the retry: %v", retry)
	}
	if stored := remembered(c.kv, cmd); stored.Reason != nil {
		t.Errorf("stored result: %v", stored)
	}
}

func TestTenantSeesOnlyItsOwnQuotaRefusals(t *testing.T) {
	for tenant, shown := range map[string]bool{"acme": true, "other": false} {
		res := &pb.Result{Status: uint32(status.NoSpace), Detail: "figures", Reason: &pb.Reason{Code: pb.Reason_QUOTA, Tenant: "acme"}}
		if TheirResult(tenant, res); (res.Detail == "figures") != shown || (res.Reason != nil) != shown {
			t.Errorf("%s sees %v", tenant, res)
		}
	}
}
