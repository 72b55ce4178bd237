package health

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestShowAndStatusNameEveryKey(t *testing.T) {
	snapshot := func(name string, keys ...string) *pb.Layer {
		return &pb.Layer{Name: name, State: pb.LayerState_LAYER_STATE_SNAPSHOT, Keys: keys}
	}
	for _, c := range []struct {
		v            *pb.Volume
		show, status string
	}{
		{&pb.Volume{WrappedBy: "new"}, "with a data key wrapped by key new; header not authenticated yet", ""},
		{&pb.Volume{WrappedBy: "new", KeyCheck: []byte{1}}, "key new; header authenticated", ""},
		{&pb.Volume{WrappedBy: "new", Layers: []*pb.Layer{snapshot("s", "old")}}, "also needs key old (for snapshots: s)", "key old is not on h"},
		{&pb.Volume{WrappedBy: "new", OriginKeys: []string{"old"}}, "also needs key old (for its origin)", "key old is not on h"},
		{&pb.Volume{WrappedBy: "new", OtherKeys: []string{"old"}, Rekeying: true}, "also needs key old (until its rekey is complete)", "rekey of volume v is not complete"},
		{&pb.Volume{WrappedBy: "new", WasPlain: true, Layers: []*pb.Layer{snapshot("s")}}, "unencrypted snapshots: s", ""},
		{&pb.Volume{WrappedBy: "new", PartlyPlain: true}, "partly", "only partly encrypted"},
		{&pb.Volume{WrappedBy: "new", WasPlain: true, TailNotRekeyed: true}, "cut off was not rekeyed, and may be unencrypted", ""},
		{&pb.Volume{WrappedBy: "new", TailNotRekeyed: true}, "cut off was not rekeyed, and may have an older data key", ""},
		{&pb.Volume{WrappedBy: "new", KeysUnverified: true}, "not verified yet", ""},
	} {
		w := Volume{Name: "v"}
		w.noteKeys(c.v)
		if got := w.encryptionText(); !strings.Contains(got, c.show) {
			t.Errorf("show says %q, without %q", got, c.show)
		}
		said := ""
		for _, f := range keyHealth(&Cluster{Volumes: []Volume{w}, Hosts: []Host{{Name: "h", Keys: map[string]string{"new": "1"}}}}) {
			said += f.What + "\n"
		}
		if !strings.Contains(said, c.status) || c.status == "" && said != "" {
			t.Errorf("of %v status says %q instead of %q", c.v, said, c.status)
		}
	}
}
