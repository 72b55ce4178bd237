package backupops

import (
	"testing"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// backedUp returns a volume with a complete backup of its snapshot 1, and an incomplete incremental
// one of its snapshot 2.
func backedUp() backupSource {
	layers := []*pb.Layer{admintest.SnapshotLayer(1, "base", ""), admintest.SnapshotLayer(2, "running", ""), admintest.SnapshotLayer(3, "new", "")}
	o := backupSource{v: &pb.Volume{Id: 7, Name: "db", Layers: layers}}
	o.Complete, o.Running = []*backup.Index{backupOf(layers[0])}, []*backup.Index{backupOf(layers[1])}
	o.Running[0].Base = "base"
	return o
}

func TestBackupsDoNotBuildOnLostData(t *testing.T) {
	for name, x := range map[string]struct {
		change  func(*pb.Volume)
		base    string
		resumed status.Kind
	}{
		"no loss":           {func(*pb.Volume) {}, "base", status.OK},
		"recorded loss":     {func(v *pb.Volume) { v.DataLoss = &pb.DataLoss{BelowLayer: 3} }, "", status.NotFound},
		"older leader":      {func(v *pb.Volume) { v.Recovered = &pb.Recovered{UnixNs: 2} }, "", status.NotFound},
		"restored metadata": {func(v *pb.Volume) { v.Revision += 1 << 32 }, "", status.OK},
	} {
		t.Run(name, func(t *testing.T) {
			o := backedUp()
			x.change(o.v)
			next := o.newIndex("new", o.v.Layers[2], false)
			if next.Base != x.base || volumeops.IntactSnapshotOf(o.v, next) == nil {
				t.Errorf("the next backup has the base %q, or cannot be one itself", next.Base)
			}
			if resumes := len(resumable([]backupSource{o})) > 0; resumes != (x.base != "") {
				t.Errorf("a command resumes the incomplete backup: %v", resumes)
			}
			again, _, err := BackupService{Session: &admin.Session{}}.indexFor(o, SnapshotBackup{Snapshot: "running", ID: "running"})
			if status.Of(err) != x.resumed || err == nil && again.Base != x.base {
				t.Errorf("a task resumes it as %+v: %v", again, err)
			}
		})
	}
}
