package health

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// The finding must not be accompanied by one that promises a resync.
func TestDivergedReplicaAsksForADecision(t *testing.T) {
	v := Volume{Name: "db", Replicas: 2, Members: []Member{{Store: "aaaaaaaa", Host: "host-1", InSync: true}, {Store: "bbbbbbbb", Host: "host-2"}}}
	v.noteLate(&pb.Volume{Members: []*pb.Member{{InSync: true}, {Late: &pb.LateReplica{Diverged: 1}}}})
	got := volumeHealth(v, nil, domainCount{})
	if len(got) != 1 || got[0].Severity != Critical || !strings.Contains(got[0].What, "bbbbbbbb on host-2") ||
		!strings.Contains(got[0].Next, "`cairn volume recover db`") || !strings.Contains(got[0].Next, "`cairn volume recover db --discard-diverged`") {
		t.Errorf("findings: %+v", got)
	}
}

// A rebuilt volume must not be said to be down to its last replica.
func TestAwaitedReplicaIsNotMissing(t *testing.T) {
	v := Volume{Name: "db", Replicas: 2, Members: []Member{{Store: "aaaaaaaa", InSync: true}, {Store: "bbbbbbbb"}, {Store: "cccccccc", InSync: true}}}
	for left, code := range map[uint32]string{1: "last-replica", 2: "replica-awaited"} {
		v.noteLate(&pb.Volume{Replicas: 2, Health: &pb.VolumeHealth{ReplicasLeft: left},
			Members: []*pb.Member{{InSync: true}, {Late: &pb.LateReplica{Awaited: true}}, {InSync: true}}})
		if got := volumeHealth(v, nil, domainCount{}); len(got) != 1 || got[0].Code != code {
			t.Errorf("%d left: %+v", left, got)
		}
	}
}

// Only the host of an attached volume reports a divergence that the metadata has not recorded.
func TestDivergedReplicaNeedsAFinishedUpgrade(t *testing.T) {
	for _, shown := range []string{StateDiverged, "out", "joining"} {
		for _, version := range []uint32{8, 9} {
			w := &Cluster{Meta: []MetaNode{{Uses: version}}, Volumes: []Volume{{Name: "db", Replicas: 2,
				Members: []Member{{Store: "aaaaaaaa", InSync: true}, {Store: "bbbbbbbb", State: shown}}}}}
			got := volumeFindings(w, time.Now())
			named := slices.ContainsFunc(got, func(f Finding) bool {
				return strings.Contains(f.Next, "--skip-resync db") && strings.Contains(f.Next, "`cairn upgrade finish`")
			})
			if named != (version == 8 && shown != "joining") {
				t.Errorf("%s at version %d: %+v", shown, version, got)
			}
		}
	}
}
