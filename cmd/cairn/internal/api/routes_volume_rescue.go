// This file defines the operations that recover data or discard it permanently.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

type shrinkUndoing struct {
	named
	Forget bool `json:"forget,omitempty" flag:"forget" doc:"make the shrink permanent now instead"`
}

type retention struct {
	Minimum *uint32 `json:"minimumSeconds" flag:"minimum,seconds" doc:"the new period; 0 for none"`
}

type recovery struct {
	named
	Accept  string   `json:"accept,omitempty" flag:"accept" doc:"token of the report whose data loss you accept; without it nothing changes"`
	Without []string `json:"without,omitempty" flag:"without" doc:"in-sync stores that are unreachable and permanently lost"`
}

type hostLoss struct {
	named
	Dry    bool   `json:"dryRun,omitempty" flag:"dry-run" doc:"only report what would happen to each volume"`
	Accept string `json:"accept,omitempty" flag:"accept" doc:"token of the preview whose data loss you accept"`
}

type trustAll struct {
	Force bool `json:"force,omitempty" flag:"force" doc:"open a volume even if a store is unreachable or a chunk is missing, and lose the affected data"`
}

type trust struct {
	named
	trustAll
	Parents map[uint32]uint32 `json:"parents,omitempty" flag:"parent" doc:"the parent of each layer, if the stores do not show whether the volume was rolled back"`
	Header  bool              `json:"header,omitempty" flag:"header" doc:"only accept an encryption header that does not match the metadata's record"`
}

var trustVolume = []rpc{commandRPC(&pb.Command_TrustVolume{TrustVolume: &pb.TrustVolume{}})}

var volumeRescueOps = []op{
	mutate(http.MethodPost, "/volumes/{name}/undo-shrink", "undoShrink", "Undo a shrink, restoring the volume's size and data", []rpc{commandRPC(&pb.Command_UndoShrink{UndoShrink: &pb.UndoShrink{}})},
		withFlags[shrinkUndoing]("volume undo-shrink {Name}"),
		func(ctx context.Context, s *admin.Session, in shrinkUndoing) (none, error) {
			return none{}, s.Volumes().UndoShrink(ctx, in.Name, in.Forget)
		}),
	mutate(http.MethodPost, "/volumes/{name}/purge", "purgeVolume", "Permanently remove a deleted volume now", []rpc{commandRPC(&pb.Command_PurgeVolume{PurgeVolume: &pb.PurgeVolume{}})},
		withFlags[named]("volume purge {Name}"), byName((*admin.Session).Volumes, admin.VolumeService.Purge)),
	get("/retention", "retention", "Show the minimum undelete period", seeTenants, fixedCommand[none]("volume", "retention", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) (admin.Retention, error) {
			return s.Volumes().Retention(ctx)
		}),
	mutate(http.MethodPost, "/retention", "setRetention", "Set the minimum undelete period", []rpc{commandRPC(&pb.Command_SetRetention{SetRetention: &pb.SetRetention{}})},
		withFlags[retention]("volume retention"),
		func(ctx context.Context, s *admin.Session, in retention) (none, error) {
			if in.Minimum == nil {
				return none{}, errNothingToChange
			}
			return none{}, s.Volumes().SetRetention(ctx, seconds(*in.Minimum))
		}),
	mutate(http.MethodPost, "/volumes/{name}/recover", "recoverVolume", "Report what a volume without an in-sync replica would lose, or accept that and recover it", []rpc{hostRPC("RecoverVolume")},
		withFlags[recovery]("volume recover {Name}"),
		func(ctx context.Context, s *admin.Session, in recovery) (*admin.Recovery, error) {
			return s.Volumes().RecoverWithout(ctx, in.Name, in.Accept, in.Without)
		}),
	mutate(http.MethodPost, "/hosts/{name}/lost", "loseHost", "Give up a host that will not return, and recover the volumes that depended on it",
		[]rpc{commandRPC(&pb.Command_SetHost{SetHost: &pb.SetHost{}}), hostRPC("RecoverVolume")}, withFlags[hostLoss]("host lost {Name}"),
		func(ctx context.Context, s *admin.Session, in hostLoss) (*admin.HostLoss, error) {
			return s.Hosts().DeclareLost(ctx, in.Name, in.Accept, in.Dry)
		}),
	mutate(http.MethodPost, "/volumes/{name}/trust", "trustVolume", "Open a volume after a metadata restore, or clear its recovery warning", trustVolume, withFlags[trust]("volume trust {Name}"),
		func(ctx context.Context, s *admin.Session, in trust) (none, error) {
			if in.Header && (in.Force || len(in.Parents) > 0) {
				return none{}, status.Errorf(status.Invalid, "header cannot be combined with force or parents")
			}
			return none{}, (&admin.Truster{Session: s, Force: in.Force, Parents: in.Parents}).TrustNamed(ctx, []string{in.Name}, in.Header)
		}),
	mutate(http.MethodPost, "/closed-volumes/trust", "trustAllVolumes", "Open every volume that is closed after a metadata restore", trustVolume, withFlags[trustAll]("volume trust --all"),
		func(ctx context.Context, s *admin.Session, in trustAll) (none, error) {
			return none{}, (&admin.Truster{Session: s, Force: in.Force}).TrustNamed(ctx, nil, false)
		}),
}
