// This file defines the operations that change a volume's settings, and those that describe its contents.

package api

import (
	"cmp"
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/proto/pb"
)

type comparison struct {
	named
	From   string `json:"-" query:"from" doc:"snapshot since which changes are listed; default: list all data"`
	To     string `json:"-" query:"to" doc:"snapshot up to which changes are listed; default: the current state"`
	Offset uint64 `json:"-" query:"offset" doc:"nextOffset of the previous page"`
}

func (in comparison) command() []string {
	if in.From == "" {
		return request.Words("snapshot diff {Name}@{To} -o json", &in)
	}
	return request.Words("snapshot diff {Name}@{From} {Name}@{To} -o json", &in)
}

const maxRanges = 16384 // per response

var volumeSettingOps = []op{
	get("/volume-rows", "volumeRows", "List all volumes briefly, with their last backups by a policy", seeVolumes, fixedCommand[none]("volume", "ls"),
		func(ctx context.Context, s *admin.Session, _ none) ([]clusterops.VolumeRow, error) {
			return clusterops.Cluster(s).VolumeRows(ctx)
		}),
	mutate(http.MethodPost, "/volumes/{name}", "setVolume", "Change a volume's replica count, QoS limits, tags or tenant", []rpc{commandRPC(&pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{}})},
		withFlags[volumeops.UpdateVolume]("volume set {Name}"), ifAnyOption(do(volumeops.Volumes, volumeops.VolumeService.Update))),
	get("/volumes/{name}/diff", "diffVolume", "List the ranges that changed between two snapshots, or since a snapshot", []rpc{hostRPC("DiffVolume")}, comparison.command,
		func(ctx context.Context, s *admin.Session, in comparison) (*volumeops.Changes, error) {
			return volumeops.Volumes(s).Changes(ctx, volumeops.CompareVolume{Volume: in.Name, From: in.From, To: in.To, Offset: in.Offset, Limit: maxRanges})
		}),
	get("/volumes/{name}/xml", "volumeXML", "Show the libvirt disk XML for a volume", seeVolumes,
		withFlags[vmops.DiskXML]("volume xml {Name}"),
		func(ctx context.Context, s *admin.Session, in vmops.DiskXML) (Text, error) {
			in.Libvirt = cmp.Or(in.Libvirt, anyLibvirt)
			text, err := vmops.VMs(s).LibvirtDiskXML(ctx, in)
			return Text{Text: text}, err
		}),
}
