// This file defines the operations that recover data or discard it permanently.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/proto/pb"
)

type trust struct {
	named
	volumeops.TrustVolumes
}

var trustVolume = []rpc{commandRPC(&pb.Command_TrustVolume{TrustVolume: &pb.TrustVolume{}})}

var volumeRescueOps = []op{
	mutate(http.MethodPost, "/volumes/{name}/undo-shrink", "undoShrink", "Undo a shrink, restoring the volume's size and data", []rpc{commandRPC(&pb.Command_UndoShrink{UndoShrink: &pb.UndoShrink{}})},
		withFlags[volumeops.UndoShrink]("volume undo-shrink {Name}"), do(volumeops.Volumes, volumeops.VolumeService.UndoShrink)),
	mutate(http.MethodPost, "/volumes/{name}/purge", "purgeVolume", "Permanently remove a deleted volume now", []rpc{commandRPC(&pb.Command_PurgeVolume{PurgeVolume: &pb.PurgeVolume{}})},
		withFlags[volumeops.PurgeVolume]("volume purge {Name}"), do(volumeops.Volumes, volumeops.VolumeService.Purge)),
	get("/retention", "retention", "Show the minimum undelete period", seeTenants, fixedCommand[none]("volume", "retention", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) (volumeops.Retention, error) {
			return volumeops.Volumes(s).Retention(ctx)
		}),
	mutate(http.MethodPost, "/retention", "setRetention", "Set the minimum undelete period", []rpc{commandRPC(&pb.Command_SetRetention{SetRetention: &pb.SetRetention{}})},
		withFlags[volumeops.SetRetention]("volume retention"), ifAnyOption(do(volumeops.Volumes, volumeops.VolumeService.SetRetention))),
	mutate(http.MethodPost, "/volumes/{name}/recover", "recoverVolume", "Report what a volume without an in-sync replica would lose, or accept that and recover it", []rpc{hostRPC("RecoverVolume")},
		withFlags[volumeops.RecoverVolume]("volume recover {Name}"), call(volumeops.Volumes, volumeops.VolumeService.RecoverWithout)),
	mutate(http.MethodPost, "/hosts/{name}/lost", "loseHost", "Give up a host that will not return, and recover the volumes that depended on it",
		[]rpc{commandRPC(&pb.Command_SetHost{SetHost: &pb.SetHost{}}), hostRPC("RecoverVolume")},
		withFlags[clusterops.LoseHost]("host lost {Name}"), call(clusterops.Hosts, clusterops.HostService.DeclareLost)),
	mutate(http.MethodPost, "/volumes/{name}/trust", "trustVolume", "Open a volume after a metadata restore, or clear its recovery warning", trustVolume,
		withFlags[trust]("volume trust {Name}"),
		func(ctx context.Context, s *admin.Session, in trust) (none, error) {
			return none{}, volumeops.Volumes(s).TrustNamed(ctx, []string{in.Name}, in.TrustVolumes)
		}),
	mutate(http.MethodPost, "/closed-volumes/trust", "trustAllVolumes", "Open every volume that is closed after a metadata restore", trustVolume,
		withFlags[volumeops.TrustOptions]("volume trust --all"),
		func(ctx context.Context, s *admin.Session, in volumeops.TrustOptions) (none, error) {
			return none{}, volumeops.Volumes(s).TrustNamed(ctx, nil, volumeops.TrustVolumes{TrustOptions: in})
		}),
}
