package clusterops

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/history"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestActivityIgnoresAFencedAttachment(t *testing.T) {
	a := newActivity()
	a.add(&pb.HostStatusReply{Attachments: []*pb.AttachmentStatus{{Volume: "v", Phase: pb.AttachmentStatus_SERVING, ReadOps: 7}}})
	a.add(&pb.HostStatusReply{Attachments: []*pb.AttachmentStatus{{Volume: "v", Phase: pb.AttachmentStatus_ENDED, ReadOps: 1, Replicas: []*pb.ReplicaStatus{{State: "lost"}}}}})
	if a.Volumes[history.Key(0)].ReadOps != 7 || len(a.Out) != 0 {
		t.Errorf("%+v", a)
	}
}

func TestActivityTellsVolumesOfOneNameApart(t *testing.T) {
	a := newActivity()
	a.add(&pb.HostStatusReply{Attachments: []*pb.AttachmentStatus{{VolumeId: 1, Volume: "v", ReadOps: 1}, {VolumeId: 2, Volume: "v", ReadOps: 2}, {VolumeId: 2, Volume: "v@s", ReadOps: 3}}})
	if len(a.Volumes) != 3 || a.Volumes[history.Key(1)].ReadOps != 1 || a.Volumes[history.Key(2)].ReadOps != 2 {
		t.Errorf("%+v", a.Volumes)
	}
}

func TestActivityTakesAVMsLoadFromItsOwnHost(t *testing.T) {
	a, vm := newActivity(), &pb.VM{Name: "web", Host: "source"}
	a.addLoads(map[string]*pb.HostStatusReply{
		"source": {Loads: []*pb.LoadCounters{{}, {Vm: "web", Pid: 1}, {Vm: "deleted"}}},
		"target": {Loads: []*pb.LoadCounters{{}, {Vm: "web", Pid: 2}, {Vm: "arriving"}}},
		"older":  {},
	}, []*pb.VM{vm, {Name: "arriving", Host: "older"}})
	if len(a.HostLoads) != 2 || len(a.VMLoads) != 1 || a.VMLoads[history.VMKey(vm)].GetPid() != 1 {
		t.Errorf("%v, %v", a.HostLoads, a.VMLoads)
	}
}
