// This file defines the operations that change a volume's settings, and those that describe its contents.

package api

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/proto/pb"
)

type volumeChange struct {
	named
	Replicas     uint32            `json:"replicas,omitempty" flag:"replicas" doc:"number of replicas, 1 to 5"`
	Tenant       *string           `json:"tenant,omitempty" flag:"tenant" doc:"tenant that owns the volume; an empty string for none"`
	Tags         map[string]string `json:"tags,omitempty" flag:"tag" typical:"true" doc:"tags to add or change"`
	Untag        []string          `json:"removeTags,omitempty" flag:"untag" doc:"names of the tags to remove"`
	IOPS         *uint64           `json:"iopsMax,omitempty" flag:"iops" doc:"IOPS limit; 0 for none"`
	Bandwidth    *uint64           `json:"bytesPerSecondMax,omitempty" flag:"bandwidth,size" doc:"throughput limit; 0 for none"`
	MinIOPS      *uint64           `json:"iopsMin,omitempty" flag:"min-iops" doc:"IOPS reservation; 0 for none"`
	MinBandwidth *uint64           `json:"bytesPerSecondMin,omitempty" flag:"min-bandwidth,size" doc:"throughput reservation; 0 for none"`
	Burst        *uint32           `json:"burstMs,omitempty" flag:"burst,ms" doc:"time for which I/O may burst above the limit"`
}

type comparison struct {
	named
	From   string `json:"-" query:"from" doc:"snapshot since which changes are listed; default: list all data"`
	To     string `json:"-" query:"to" doc:"snapshot up to which changes are listed; default: the current state"`
	Offset uint64 `json:"-" query:"offset" doc:"nextOffset of the previous page"`
}

func (in comparison) command() []string {
	to := in.Name
	if in.To != "" {
		to += "@" + in.To
	}
	return append(appendIf([]string{"snapshot", "diff"}, in.From != "", in.Name+"@"+in.From), to, "-o", "json")
}

type volumeXMLRequest struct {
	vmXMLRequest
	Target string `json:"-" query:"target" flag:"target" sample:"vdb" doc:"target device in the domain; default vda"`
}

const maxRanges = 16384 // per response

var volumeSettingOps = []op{
	get("/volume-rows", "volumeRows", "List all volumes briefly, with their last backups by a policy", seeVolumes, fixedCommand[none]("volume", "ls"),
		func(ctx context.Context, s *admin.Session, _ none) ([]admin.VolumeRow, error) {
			return s.Volumes().Rows(ctx)
		}),
	mutate(http.MethodPost, "/volumes/{name}", "setVolume", "Change a volume's replica count, QoS limits, tags or tenant", []rpc{commandRPC(&pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{}})},
		withFlags[volumeChange]("volume set {Name}"), setVolume),
	get("/volumes/{name}/diff", "diffVolume", "List the ranges that changed between two snapshots, or since a snapshot", []rpc{hostRPC("DiffVolume")}, comparison.command,
		func(ctx context.Context, s *admin.Session, in comparison) (*admin.Changes, error) {
			return s.Volumes().Changes(ctx, admin.CompareVolume{Volume: in.Name, From: in.From, To: in.To, Offset: in.Offset, Limit: maxRanges})
		}),
	get("/volumes/{name}/xml", "volumeXML", "Show the libvirt disk XML for a volume", seeVolumes, withFlags[volumeXMLRequest]("volume xml {Name}"),
		func(ctx context.Context, s *admin.Session, in volumeXMLRequest) (Text, error) {
			text, err := s.Volumes().LibvirtXML(ctx, in.Name, in.Host, cmp.Or(in.Target, "vda"), cmp.Or(in.Libvirt, anyLibvirt))
			return Text{text}, err
		}),
}

func setVolume(ctx context.Context, s *admin.Session, in volumeChange) (none, error) {
	if !request.AnyFlag(&in) {
		return none{}, errNothingToChange
	}
	qos := admin.QoSChange{MaxIOPS: in.IOPS, MinIOPS: in.MinIOPS, MaxBandwidth: in.Bandwidth, MinBandwidth: in.MinBandwidth}
	if in.Burst != nil {
		qos.Burst = new(time.Duration(*in.Burst) * time.Millisecond)
	}
	return none{}, s.Volumes().Update(ctx, admin.UpdateVolume{Name: in.Name, Replicas: in.Replicas, Tenant: in.Tenant, SetTags: in.Tags, RemoveTags: in.Untag, QoS: qos})
}
