// This file defines the operations on notification targets.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/proto/pb"
)

var putNotifyTarget = []rpc{commandRPC(&pb.Command_PutNotifyTarget{PutNotifyTarget: &pb.PutNotifyTarget{}})}

var notifyOps = []op{
	get("/notification-targets", "notifyTargets", "List the targets of notifications", []rpc{queryRPC(&pb.QueryRequest_NotifyTargets{NotifyTargets: true})},
		fixedCommand[none]("notify", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]clusterops.NotifyTarget, error) {
			return clusterops.Notifications(s).List(ctx)
		}),
	mutate(http.MethodPost, "/notification-targets", "addNotifyTarget", "Send notifications by mail or to a webhook", putNotifyTarget,
		func(in clusterops.AddNotifyTarget) []string {
			return withNotifyFiles(request.Words("notify add {Name}", &in), in.NotifySettings)
		},
		call(clusterops.Notifications, clusterops.NotifyService.Add)),
	mutate(http.MethodPost, "/notification-targets/{name}", "setNotifyTarget", "Change the settings of a notification target that the request names", putNotifyTarget,
		func(in clusterops.SetNotifyTarget) []string {
			return withNotifyFiles(request.Words("notify set {Name}", &in), in.NotifySettings)
		},
		call(clusterops.Notifications, clusterops.NotifyService.Set)),
	mutate(http.MethodPost, "/notification-targets/{name}/test", "testNotifyTarget", "Send a test message", []rpc{{pb.Notifier_TestTarget_FullMethodName, nil}},
		withFlags[clusterops.TestNotifyTarget]("notify test {Name}"),
		call(clusterops.Notifications, clusterops.NotifyService.Test)),
	mutate(http.MethodDelete, "/notification-targets/{name}", "removeNotifyTarget", "Remove a notification target",
		[]rpc{commandRPC(&pb.Command_DeleteNotifyTarget{DeleteNotifyTarget: &pb.DeleteNotifyTarget{}})},
		withFlags[clusterops.RemoveNotifyTarget]("notify rm {Name}"), do(clusterops.Notifications, clusterops.NotifyService.Remove)),
}

// withNotifyFiles adds placeholders for the settings that the command reads from files.
func withNotifyFiles(cmd []string, in clusterops.NotifySettings) []string {
	file := func(flag string, text *string) {
		if text != nil && *text == "" {
			cmd = append(cmd, flag, "")
		} else if text != nil {
			cmd = append(cmd, flag, "FILE")
		}
	}
	file("--password-file", in.Password)
	file("--url-file", in.URL)
	file("--token-file", in.Token)
	file("--ca-file", in.CA)
	return cmd
}
