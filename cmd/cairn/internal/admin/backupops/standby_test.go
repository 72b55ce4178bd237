package backupops

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestScanReportsNews(t *testing.T) {
	index := func(cluster, name, id string, cut int64, parts ...string) *backup.Index {
		return &backup.Index{Volume: name, ID: "1", ClusterUUID: cluster, CutUnixNs: cut, Lineage: backup.Lineage{ID: id, Generation: 1}, Parts: parts}
	}
	add := func(x *backup.Index) func(*sourceScan) {
		return func(s *sourceScan) { s.recent = append(s.recent, x) }
	}
	for name, c := range map[string]struct {
		change  func(*sourceScan)
		news    string
		problem status.Kind
	}{
		"a disk's own backup": {add(index("a", "disk", "a:3", 1)), "web,gold db", status.OK},
		"renamed":             {add(index("a", "new", "a:2", 9)), "web,gold new", status.OK},
		"invalid name":        {add(index("a", "../x", "a:3", 9)), "web,gold db", status.OK},
		"own backup":          {add(index("b", "own", "b:1", 9)), "web,gold db", status.OK},
		"two clusters":        {add(index("c", "db", "c:1", 9)), "", status.Conflict},
		"one of two clusters": {func(s *sourceScan) { add(index("c", "x", "c:1", 9))(s); s.policy.FromCluster = "c" }, "x", status.OK},
		"by a disk's tenant":  {func(s *sourceScan) { s.policy.Selector = &pb.PolicySelector{Tenant: "acme"} }, "web,gold", status.OK},
		"the tenant's key":    {func(s *sourceScan) { s.tenants = []*pb.Tenant{{Name: "acme", WrappedBy: "own"}} }, "web,own db", status.OK},
		"unknown name":        {func(s *sourceScan) { s.policy.Selector = &pb.PolicySelector{Volumes: []string{"db", "x"}} }, "db", status.NotFound},
		"deleted":             {func(s *sourceScan) { s.retired = func(*backup.Index) string { return "deleted" } }, "", status.OK},
		"becomes a disk": {func(s *sourceScan) {
			s.standbys["a:3"] = &pb.Standby{Policy: "dr", Name: "disk", Subject: &pb.PolicySubject{VolumeId: 7}}
		}, "web,gold db disk-7", status.OK},
		"replaced": {func(s *sourceScan) {
			add(index("a", "db", "a:3", 9))(s)
			s.standbys["a:2"] = &pb.Standby{Policy: "dr", Name: "db", Subject: &pb.PolicySubject{VolumeId: 7}}
		}, "web,gold db-7 db", status.OK},
		"stays superseded": {func(s *sourceScan) {
			s.standbys["a:2"] = &pb.Standby{Policy: "dr", Name: "db-7", Subject: &pb.PolicySubject{VolumeId: 7}, Newest: &pb.SourceBackup{Name: "db-7", Backup: "1"}}
		}, "web,gold db-7", status.OK},
		"renamed, then a disk": {func(s *sourceScan) {
			s.standbys["a:2"] = &pb.Standby{Policy: "dr", Name: "disk", Subject: &pb.PolicySubject{VolumeId: 7}, Applied: &pb.SourceBackup{Name: "disk", Generation: 1, CutUnixNs: 6}}
		}, "web,gold disk-7", status.OK},
		"unknown cluster": {func(s *sourceScan) { s.policy.FromCluster = "c" }, "", status.NotFound},
		"earlier release": {func(s *sourceScan) { s.recent = []*backup.Index{index("a", "vm=web", "", 5, "disk@1")} }, "", status.NotFound},
		"already known": {func(s *sourceScan) {
			s.standbys["a:2"] = &pb.Standby{Policy: "dr", Name: "db", Subject: &pb.PolicySubject{}, Newest: s.sources()["a:2"]}
		}, "web,gold", status.OK},
	} {
		disk := index("a", "disk", "", 5)
		disk.Settings = &backup.VolumeSettings{Tenant: "acme", Key: "gold"}
		s := &sourceScan{policy: &pb.ProtectionPolicy{Name: "dr", Selector: &pb.PolicySelector{All: true}}, cluster: "b", standbys: map[string]*pb.Standby{},
			recent: []*backup.Index{index("a", "vm=web", "a:1", 5, "disk@1"), disk, index("a", "db", "a:2", 5)}, retired: func(*backup.Index) string { return "" }}
		c.change(s)
		news, problem := s.news()
		var got []string
		for _, b := range news {
			got = append(got, strings.Join(append([]string{b.Name}, b.Keys...), ","))
		}
		if strings.Join(got, " ") != c.news || status.Of(problem) != c.problem {
			t.Errorf("%s: %v, %v", name, got, problem)
		}
	}
}

func TestStandbyIsNotDecrypted(t *testing.T) {
	u := &standbyUpdate{standby: &pb.Standby{}, found: map[string]*backup.Index{"db@1": {Settings: &backup.VolumeSettings{Key: "gold"}}}}
	for key, want := range map[string]status.Kind{"": status.Conflict, "own": status.OK} {
		if err := u.checkEncrypted(t.Context(), &inPlacePlan{parts: []inPlacePart{{backup: "db@1", into: &pb.Volume{WrappedBy: key}}}}); status.Of(err) != want {
			t.Errorf("key %q: %v", key, err)
		}
	}
	u.standby.OwnGeneration = 1
	returning := &inPlacePlan{parts: []inPlacePart{{backup: "db@1", into: &pb.Volume{}}}}
	if err := u.checkEncrypted(t.Context(), returning); status.Of(err) != status.Conflict {
		t.Errorf("a return: %v", err)
	}
	if err := u.checkEncrypted(t.Context(), &inPlacePlan{parts: []inPlacePart{{backup: "db@1", begun: &pb.Volume{}}}}); status.Of(err) != status.Conflict {
		t.Errorf("a resumed first copy: %v", err)
	}
}

func TestStandbyMayHaveOwnDataAfterMetadataRestore(t *testing.T) {
	for _, exact := range []bool{false, true} {
		if mayHaveOwnData(&pb.Standby{Subject: &pb.PolicySubject{}, Applied: &pb.SourceBackup{}, Exact: exact}) == exact {
			t.Errorf("wrong if exact is %v", exact)
		}
	}
}

func TestStandbyPromotionDoubtsFutureBackup(t *testing.T) {
	for ahead, want := range map[time.Duration]bool{time.Second: false, time.Hour: true} {
		said := ""
		s := &admin.Session{Say: func(format string, _ ...any) { said += format }}
		Standbys(s).sayPromoted(health.Standby{}, &pb.Standby{Exact: true, Point: &pb.RecoveryPoint{}, Applied: &pb.SourceBackup{CutUnixNs: int64(ahead)}})
		if strings.Contains(said, "may be older") != want {
			t.Errorf("%v ahead: %s", ahead, said)
		}
	}
}

func TestScanReadsOneIndexOfPromotedSubject(t *testing.T) {
	s := &sourceScan{policy: &pb.ProtectionPolicy{}, cluster: "b", standbys: map[string]*pb.Standby{"a:1": {Active: true, Generation: 2}}}
	if !s.enough(&backup.Index{ClusterUUID: "a", Lineage: backup.Lineage{ID: "a:1", Generation: 1}}) {
		t.Error("it reads on")
	}
}

func TestStandbyDistrustsDefinition(t *testing.T) {
	source := &pb.VM{Kernel: "/k", Needs: &pb.VMNeeds{Priority: 9, Restart: "never"}, Nics: []*pb.NIC{{Name: "nic0", Network: "lan", Mac: "m", Trunks: []string{"1-99"}}}}
	vm := proto.CloneOf(source)
	if omitted := distrust(vm, nil); len(omitted) != 3 || !proto.Equal(vm.Needs, &pb.VMNeeds{Restart: "never"}) || vm.Nics[0].Trunks != nil || vm.Nics[0].Mac != "m" {
		t.Errorf("%v, without %v", vm, omitted)
	}
	vm.Needs.Priority, vm.Nics[0].Trunks = 1, []string{"7"} // as this cluster's administrator chooses
	if omitted := distrust(source, vm); len(omitted) > 0 || !proto.Equal(source, vm) {
		t.Errorf("%v, without %v", source, omitted)
	}
}

// A standby permanently stops being ready, whether it has applied the final backup or is yet to.
func TestScanRevokesAFinalBackup(t *testing.T) {
	for _, why := range []string{"", "superseded", backup.Resumed} {
		x := &backup.Index{Volume: "db", ID: "1", ClusterUUID: "a", CutUnixNs: 5, Lineage: backup.Lineage{ID: "a:1", Generation: 1, Successor: "b"}}
		row := &pb.Standby{Id: "a:1", Generation: 1, Policy: "dr", Name: "db", Subject: &pb.PolicySubject{}, Point: &pb.RecoveryPoint{UnixNs: 5}, Exact: true, Applied: sourceOf(x, "")}
		s := &sourceScan{policy: &pb.ProtectionPolicy{Name: "dr", Selector: &pb.PolicySelector{All: true}}, cluster: "b", standbys: map[string]*pb.Standby{}, recent: []*backup.Index{x},
			superseded: map[*backup.Index]bool{x: why == "superseded"}, retired: func(*backup.Index) string { return strings.TrimPrefix(why, "superseded") }}
		if first := s.sources()["a:1"]; (first.Successor == "") != (why != "") || first.CutUnixNs != 5 {
			t.Errorf("%q: a new standby gets %v", why, first)
		}
		s.standbys["a:1"] = row
		for range 2 {
			policy.Observe(row, "dr", s.sources()["a:1"])
			if state := policy.StandbyState(row, "b"); (state == policy.StandbyReady) != (why == "") || policy.Outdated(row) {
				t.Errorf("%q: it is %s: %v", why, state, row)
			}
			s.superseded, s.retired = nil, func(*backup.Index) string { return "" } // the evidence is lost
		}
	}
}
