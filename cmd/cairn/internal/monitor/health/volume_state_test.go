package health

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// found computes the findings, and returns them as text with the exit status.
func found(w *Cluster) (string, int) {
	w.Find(Findings(w, now)...)
	return fmt.Sprint(w.Evidence), w.ExitCode()
}

// The exit status reflects the worst volume state for every cause, even if no other finding covers
// that cause.
func TestExitStatusIsNoBetterThanTheWorstVolume(t *testing.T) {
	for _, c := range []struct {
		h    *pb.VolumeHealth
		exit int
	}{
		{&pb.VolumeHealth{State: state.Unavailable, Cause: pb.VolumeHealth_UNSERVED}, 2},
		{&pb.VolumeHealth{State: state.Unavailable, Cause: pb.VolumeHealth_KEY}, 2},
		{&pb.VolumeHealth{State: state.Unavailable, Cause: pb.VolumeHealth_ORIGIN}, 2},
		{&pb.VolumeHealth{State: state.Unavailable, Cause: pb.VolumeHealth_REPLICAS}, 2},
		{&pb.VolumeHealth{State: state.Degraded, Cause: pb.VolumeHealth_REPLICAS}, 1},
		{&pb.VolumeHealth{State: state.Degraded, Cause: pb.VolumeHealth_DAMAGE}, 1},
		{&pb.VolumeHealth{State: state.Degraded, Cause: pb.VolumeHealth_ORIGIN}, 1},
		{&pb.VolumeHealth{State: state.Degraded, Cause: pb.VolumeHealth_ORIGIN, Expected: true}, 0},
	} {
		w := healthyCluster()
		c.h.Reason = "the reason"
		w.Volumes[0].Admin(&pb.Volume{Health: c.h})
		w.Volumes = append(w.Volumes, w.Volumes[0])
		if text, exit := found(w); exit != c.exit || len(w.Evidence) != 1 || !strings.Contains(text, "2 volumes "+c.h.State+": the reason") || w.Headline() != "" {
			t.Errorf("%v: exit status %d, want %d: %s", c.h, exit, c.exit, text)
		}
	}
}

func TestMaintenanceCoversTheMetadataNodeOfItsMachine(t *testing.T) {
	for _, c := range []struct {
		name   string
		shared bool // all run on one address
		away   []int
		silent []int
		exit   int
	}{
		{"its own node", false, []int{2}, []int{2}, 0},
		{"another machine's node", false, []int{2}, []int{1}, 2},
		{"no quorum", false, []int{1, 2}, []int{1, 2}, 2},
		{"its own node, on one address", true, []int{2}, []int{2}, 0},
		{"another node, on one address", true, []int{2}, []int{1}, 2},
	} {
		w := healthyCluster()
		for i := range w.Hosts {
			ip := "10.0.0.1"
			if !c.shared {
				ip, w.Meta[i].Name = fmt.Sprint("10.0.0.", i+1), strings.Repeat("m", i+1)
			}
			w.Hosts[i].Control, w.Meta[i].Addr = ip+":1", ip+":2"
		}
		for _, i := range c.away {
			w.Hosts[i].Up, w.Hosts[i].Away = false, "noon"
		}
		for _, i := range c.silent {
			w.Meta[i].State = "unreachable"
		}
		if text, exit := found(w); exit != c.exit {
			t.Errorf("%s: exit status %d, want %d: %s", c.name, exit, c.exit, text)
		}
	}
}

func TestFencedAttachmentDoesNotCountForALaterEpoch(t *testing.T) {
	status := &pb.HostStatusReply{Host: "a", Attachments: []*pb.AttachmentStatus{{VolumeId: 1, Epoch: 17, State: "ended: fenced", Phase: pb.AttachmentStatus_ENDED, Problem: "fenced"}}}
	for epoch, want := range map[uint32]string{17: state.Unavailable, 27: state.Healthy} {
		w := Volume{Health: state.Healthy}
		if w.Merge(&pb.Volume{Id: 1, Epoch: epoch, HolderHost: "a"}, status); w.Health != want {
			t.Errorf("in epoch %d the volume is %s", epoch, w.HealthText())
		}
	}
}
