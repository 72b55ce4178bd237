package host

import (
	"testing"

	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
)

// A host sends codes, and beside them the words that older releases match.
func TestHostReportsCodesAndReleasedWords(t *testing.T) {
	admin, hosts := startHosts(t, 2)
	name := hosts[0].cfg.Name
	_, err := admin.Do(t.Context(), &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: 64 << 20, Replicas: 1}}})
	mustDo(t, err)
	serve(t, admin, "v", name)
	st, err := client.OnHost(t.Context(), admin, name, pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
	mustDo(t, err)
	if a := st.Attachments[0]; a.Phase != pb.AttachmentStatus_SERVING || a.State != "serving" {
		t.Errorf("attachment: %v", a)
	}
	if u := st.Stores[0]; u.Condition != pb.StoreUsage_OK || u.State != "ok" {
		t.Errorf("store: %v", u)
	}
	_, err = admin.Do(t.Context(), &pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: hosts[1].cfg.Name, Session: "other"}}})
	if r := reason.Attached(reason.FromReply(reply(err))); r.GetCode() != pb.Reason_VOLUME_HELD || r.Host != name {
		t.Errorf("%v is passed on with reason %v", err, r)
	}
}
