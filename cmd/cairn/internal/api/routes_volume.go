// This file defines the volume operations.

package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

var volumeOps = []op{
	get("/volumes", "volumes", "List the volumes, in order of ID", seeVolumes,
		func(in page) []string {
			return appendIf([]string{"volume", "ls", "-o", "json"}, in.Deleted, "--deleted")
		}, volumes),
	get("/volumes/{name}", "volume", "Show a volume and the state of its replicas", seeVolumes,
		func(in named) []string { return []string{"volume", "show", in.Name, "-o", "json"} },
		func(ctx context.Context, s *admin.Session, in named) (*health.Volume, error) {
			return s.Volumes().Show(ctx, in.Name)
		}),
	get("/volumes/{name}/stats", "volumeStats", "Show a volume's I/O statistics: requests, errors, bytes and latency", []rpc{hostRPC("VolumeStats")},
		func(in named) []string { return []string{"volume", "stats", in.Name, "-o", "json"} },
		func(ctx context.Context, s *admin.Session, in named) (*admin.VolumeStats, error) {
			w, err := s.Volumes().Stats(ctx, in.Name)
			if err = ignoreDetached(ctx, s, in.Name, err); err == nil && w == nil {
				w = &admin.VolumeStats{Volume: in.Name, Ops: []admin.OpStats{}}
			}
			return w, err
		}),
	get("/volumes/{name}/map", "volumeMap", "List the stores of each chunk of a volume", seeVolumes,
		func(in chunkPage) []string { return []string{"volume", "map", in.Name, "-o", "json"} }, chunks),
	get("/volumes/{name}/why", "why", "Break down the latency of a volume's slowest requests", []rpc{hostRPC("SlowRequests")},
		func(in named) []string { return []string{"why", in.Name, "-o", "json"} }, why),

	mutate(http.MethodPost, "/volumes", "createVolume", "Create a volume", []rpc{commandRPC(&pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{}})}, createCommandLine, create),
	mutate(http.MethodPost, "/volumes/{name}/attach", "attachVolume", "Attach a volume on a host", []rpc{hostRPC("AttachVolume")},
		func(in attach) []string {
			cmd := appendIf([]string{"volume", "attach", in.Name}, in.Host != "", "--host", in.Host)
			return appendIf(appendIf(appendIf(cmd, in.HandOver, "--hand-over"), in.Takeover, "--takeover"), in.Force, "--force")
		}, attachVolume),
	mutate(http.MethodPost, "/volumes/{name}/detach", "detachVolume", "Flush and detach a volume", []rpc{hostRPC("DetachVolume")},
		func(in detach) []string { return appendIf([]string{"volume", "detach", in.Name}, in.Force, "--force") },
		func(ctx context.Context, s *admin.Session, in detach) (none, error) {
			return none{}, s.Volumes().Detach(ctx, in.Name, in.Force)
		}),
	mutate(http.MethodPost, "/volumes/{name}/resize", "resizeVolume", "Grow or shrink a volume", []rpc{commandRPC(&pb.Command_ResizeVolume{ResizeVolume: &pb.ResizeVolume{}})},
		func(in resize) []string {
			cmd := appendIf([]string{"volume", "resize", in.Name, "--size", request.SizeWord(in.Size)}, in.Discard, "--discard-tail")
			cmd = appendIf(cmd, in.Grow, "--grow-only")
			return appendIf(appendIf(cmd, in.Force, "--force"), in.Drop, "--drop-snapshots")
		},
		func(ctx context.Context, s *admin.Session, in resize) (none, error) {
			if in.Size == 0 {
				return none{}, status.Errorf(status.Invalid, "sizeBytes is missing or 0: give the new size in bytes")
			}
			return none{}, s.Volumes().Resize(ctx, admin.ResizeVolume{Name: in.Name, SizeBytes: in.Size, GrowOnly: in.Grow, DiscardTail: in.Discard, Keep: admin.DefaultKeep, Force: in.Force, DropSnapshots: in.Drop})
		}),
	mutate(http.MethodPost, "/volumes/{name}/rename", "renameVolume", "Rename a detached volume", []rpc{commandRPC(&pb.Command_RenameVolume{RenameVolume: &pb.RenameVolume{}})},
		func(in rename) []string { return []string{"volume", "rename", in.Name, in.New} },
		func(ctx context.Context, s *admin.Session, in rename) (none, error) {
			return none{}, s.Volumes().Rename(ctx, in.Name, in.New)
		}),
	mutate(http.MethodPost, "/volumes/{name}/replicas", "setReplicas", "Set a volume's replica count", []rpc{commandRPC(&pb.Command_SetReplicas{SetReplicas: &pb.SetReplicas{}})},
		func(in setReplicas) []string {
			return []string{"volume", "set", in.Name, "--replicas", fmt.Sprint(in.Replicas)}
		},
		func(ctx context.Context, s *admin.Session, in setReplicas) (none, error) {
			return none{}, s.Volumes().SetReplicas(ctx, in.Name, in.Replicas)
		}),
	mutate(http.MethodDelete, "/volumes/{name}", "removeVolume", "Delete a volume; it can be undeleted until its retention period ends", []rpc{commandRPC(&pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{}})},
		func(in removal) []string {
			return appendIf(appendIf([]string{"volume", "rm", in.Name}, in.Keep != "", "--keep", in.Keep), in.Force, "--force")
		}, remove),
	mutate(http.MethodPost, "/volumes/{name}/undelete", "undeleteVolume", "Undelete a volume", []rpc{commandRPC(&pb.Command_UndeleteVolume{UndeleteVolume: &pb.UndeleteVolume{}})},
		withFlags[undeletion]("volume undelete {Name}"),
		func(ctx context.Context, s *admin.Session, in undeletion) (none, error) {
			return none{}, s.Volumes().Undelete(ctx, in.Name, in.New)
		}),
}

// errPageFull stops an iteration when the page is complete.
var errPageFull = errors.New("the page is full")

func volumes(ctx context.Context, s *admin.Session, in page) ([]health.Volume, error) {
	q, out := admin.AssessedVolumes(), []health.Volume{}
	if in.Deleted {
		q = admin.DeletedVolumes()
	}
	err := s.Volumes().Each(ctx, q, func(v *pb.Volume) error {
		if v.Id > in.After && strings.Contains(v.Name, in.Search) {
			out = append(out, admin.ViewVolume(v))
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

func chunks(ctx context.Context, s *admin.Session, in chunkPage) ([]admin.Chunk, error) {
	out := []admin.Chunk{}
	err := s.Volumes().EachChunk(ctx, in.Name, func(c admin.Chunk) error {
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

func createCommandLine(in NewVolume) []string {
	cmd := []string{"volume", "create", in.Name, "--size", request.SizeWord(in.Size)}
	cmd = appendIf(cmd, in.Replicas > 0, "--replicas", fmt.Sprint(in.Replicas))
	cmd = appendIf(cmd, in.Domain != "", "--domain", in.Domain)
	cmd = appendIf(cmd, in.Tenant != "", "--tenant", in.Tenant)
	cmd = appendIf(appendIf(cmd, in.Thick, "--thick"), in.Key != "", "--encrypt="+in.Key)
	for _, name := range slices.Sorted(maps.Keys(in.Tags)) {
		cmd = append(cmd, "--tag", name+"="+in.Tags[name])
	}
	return cmd
}

func create(ctx context.Context, s *admin.Session, in NewVolume) ([]health.Volume, error) {
	v, err := s.Volumes().Create(ctx, admin.CreateVolume{Name: in.Name, SizeBytes: in.Size, Replicas: in.Replicas, Domain: in.Domain, Tenant: in.Tenant, Thick: in.Thick, WrappedBy: in.Key, Tags: in.Tags})
	if err != nil {
		return nil, err
	}
	return []health.Volume{admin.ViewVolume(v)}, nil
}

func attachVolume(ctx context.Context, s *admin.Session, in attach) (*admin.Attached, error) {
	return s.Volumes().Attach(ctx, admin.AttachVolume{Name: in.Name, Host: in.Host, HandOver: in.HandOver, Takeover: in.Takeover, Force: in.Force})
}

func remove(ctx context.Context, s *admin.Session, in removal) (none, error) {
	keep := admin.DefaultKeep
	if in.Keep != "" {
		var err error
		if keep, err = units.ParseSpan(in.Keep); err != nil {
			return none{}, status.Errorf(status.Invalid, "keep: %w", err)
		}
	}
	return none{}, s.Volumes().Remove(ctx, in.Name, keep, in.Force)
}

func why(ctx context.Context, s *admin.Session, in named) ([]admin.SlowRequest, error) {
	rep, err := admin.HeldBy(ctx, s, in.Name, pb.HostControlClient.SlowRequests)
	out := []admin.SlowRequest{}
	for _, q := range rep.GetRequests() {
		out = append(out, admin.ViewSlow(q))
	}
	return out, ignoreDetached(ctx, s, in.Name, err)
}
