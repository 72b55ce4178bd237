// This file defines the volume operations.

package api

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

var volumeOps = []op{
	get("/volumes", "volumes", "List the volumes, in order of ID", seeVolumes,
		withFlags[page]("volume ls -o json"), volumes),
	get("/volumes/{name}", "volume", "Show a volume and the state of its replicas", seeVolumes,
		func(in named) []string { return []string{"volume", "show", in.Name, "-o", "json"} },
		func(ctx context.Context, s *admin.Session, in named) (*health.Volume, error) {
			return volumeops.Volumes(s).Show(ctx, in.Name)
		}),
	get("/volumes/{name}/stats", "volumeStats", "Show a volume's I/O statistics: requests, errors, bytes and latency", []rpc{hostRPC("VolumeStats")},
		func(in named) []string { return []string{"volume", "stats", in.Name, "-o", "json"} },
		func(ctx context.Context, s *admin.Session, in named) (*volumeops.VolumeStats, error) {
			w, err := volumeops.Volumes(s).Stats(ctx, in.Name)
			if err = ignoreDetached(ctx, s, in.Name, err); err == nil && w == nil {
				w = &volumeops.VolumeStats{Volume: in.Name, Ops: []volumeops.OpStats{}}
			}
			return w, err
		}),
	get("/volumes/{name}/map", "volumeMap", "List the stores of each chunk of a volume", seeVolumes,
		func(in chunkPage) []string { return []string{"volume", "map", in.Name, "-o", "json"} }, chunks),
	get("/volumes/{name}/why", "why", "Break down the latency of a volume's slowest requests", []rpc{hostRPC("SlowRequests")},
		func(in named) []string { return []string{"why", in.Name, "-o", "json"} }, why),

	mutate(http.MethodPost, "/volumes", "createVolume", "Create a volume", []rpc{commandRPC(&pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{}})},
		withFlags[volumeops.CreateVolume]("volume create {Name}"), create),
	mutate(http.MethodPost, "/volumes/{name}/attach", "attachVolume", "Attach a volume on a host", []rpc{hostRPC("AttachVolume")},
		withFlags[volumeops.AttachVolume]("volume attach {Name}"), call(volumeops.Volumes, volumeops.VolumeService.Attach)),
	mutate(http.MethodPost, "/volumes/{name}/detach", "detachVolume", "Flush and detach a volume", []rpc{hostRPC("DetachVolume")},
		withFlags[volumeops.DetachVolume]("volume detach {Name}"), do(volumeops.Volumes, volumeops.VolumeService.Detach)),
	mutate(http.MethodPost, "/volumes/{name}/resize", "resizeVolume", "Grow or shrink a volume", []rpc{commandRPC(&pb.Command_ResizeVolume{ResizeVolume: &pb.ResizeVolume{}})},
		func(in volumeops.ResizeVolume) []string {
			words := request.Words("volume resize {Name}", &in)
			if i := slices.Index(words[3:], "--size"); i >= 0 && in.Relative {
				words[i+4] = "+" + words[i+4]
			}
			return words
		}, do(volumeops.Volumes, volumeops.VolumeService.Resize)),
	mutate(http.MethodPost, "/volumes/{name}/rename", "renameVolume", "Rename a detached volume", []rpc{commandRPC(&pb.Command_RenameVolume{RenameVolume: &pb.RenameVolume{}})},
		withFlags[rename]("volume rename {Name} {New}"),
		func(ctx context.Context, s *admin.Session, in rename) (none, error) {
			return none{}, volumeops.Volumes(s).Rename(ctx, in.Name, in.New)
		}),
	mutate(http.MethodPost, "/volumes/{name}/replicas", "setReplicas", "Set a volume's replica count", []rpc{commandRPC(&pb.Command_SetReplicas{SetReplicas: &pb.SetReplicas{}})},
		withFlags[setReplicas]("volume set {Name} --replicas {Replicas}"),
		func(ctx context.Context, s *admin.Session, in setReplicas) (none, error) {
			return none{}, volumeops.Volumes(s).SetReplicas(ctx, in.Name, in.Replicas)
		}),
	mutate(http.MethodDelete, "/volumes/{name}", "removeVolume", "Delete a volume; it can be undeleted until its retention period ends", []rpc{commandRPC(&pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{}})},
		withFlags[volumeops.RemoveVolume]("volume rm {Name}"), do(volumeops.Volumes, volumeops.VolumeService.Remove)),
	mutate(http.MethodPost, "/volumes/{name}/undelete", "undeleteVolume", "Undelete a volume", []rpc{commandRPC(&pb.Command_UndeleteVolume{UndeleteVolume: &pb.UndeleteVolume{}})},
		withFlags[volumeops.UndeleteVolume]("volume undelete {Name}"), do(volumeops.Volumes, volumeops.VolumeService.Undelete)),
}

// errPageFull stops an iteration when the page is complete.
var errPageFull = errors.New("the page is full")

func volumes(ctx context.Context, s *admin.Session, in page) ([]health.Volume, error) {
	q, out := volumeops.AssessedVolumes(), []health.Volume{}
	if in.Deleted {
		q = volumeops.DeletedVolumes()
	}
	err := volumeops.Volumes(s).Each(ctx, q, func(v *pb.Volume) error {
		if v.Id > in.After && strings.Contains(v.Name, in.Search) {
			out = append(out, volumeops.ViewVolume(v))
		}
		if in.Limit > 0 && uint64(len(out)) == in.Limit {
			return errPageFull
		}
		return nil
	})
	if err == errPageFull {
		err = nil
	}
	return out, err
}

const maxChunks = 4096 // per response

func chunks(ctx context.Context, s *admin.Session, in chunkPage) ([]volumeops.Chunk, error) {
	out := []volumeops.Chunk{}
	err := volumeops.Volumes(s).EachChunk(ctx, in.Name, func(c volumeops.Chunk) error {
		if c.Offset >= in.From {
			out = append(out, c)
		}
		if uint64(len(out)) == min(cmp.Or(in.Limit, maxChunks), maxChunks) {
			return errPageFull
		}
		return nil
	})
	if err == errPageFull {
		err = nil
	}
	return out, err
}

// ignoreDetached turns the NotFound of a statistics query into success if the volume exists and is
// only detached.
func ignoreDetached(ctx context.Context, s *admin.Session, name string, err error) error {
	if status.Of(err) != status.NotFound {
		return err
	}
	_, err = s.Meta.Volume(ctx, name)
	return err
}

func create(ctx context.Context, s *admin.Session, in volumeops.CreateVolume) ([]health.Volume, error) {
	v, err := volumeops.Volumes(s).Create(ctx, in)
	if err != nil {
		return nil, err
	}
	return []health.Volume{volumeops.ViewVolume(v)}, nil
}

func why(ctx context.Context, s *admin.Session, in named) ([]clusterops.SlowRequest, error) {
	rep, err := volumeops.HeldBy(ctx, s, in.Name, pb.HostControlClient.SlowRequests)
	out := []clusterops.SlowRequest{}
	for _, q := range rep.GetRequests() {
		out = append(out, clusterops.ViewSlow(q))
	}
	return out, ignoreDetached(ctx, s, in.Name, err)
}
