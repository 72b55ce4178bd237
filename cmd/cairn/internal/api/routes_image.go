// This file defines the operations on base images.

package api

import (
	"context"
	"net/http"
	"net/url"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/proto/pb"
)

var sharesImage = []rpc{commandRPC(&pb.Command_ShareImage{ShareImage: &pb.ShareImage{}})}

var imageOps = []op{
	get("/images", "images", "List the base images", seeVolumes, fixedCommand[none]("image", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]volumeops.Golden, error) {
			out := []volumeops.Golden{}
			err := volumeops.Images(s).Each(ctx, func(g volumeops.Golden) { out = append(out, g) })
			return out, err
		}),
	mutate(http.MethodPost, "/images", "importImage", "Import a base image from a URL", []rpc{commandRPC(&pb.Command_CreateTask{CreateTask: &pb.CreateTask{Task: &pb.Task{Kind: "import"}}})},
		func(in volumeops.ImportImage) []string {
			if u, err := url.Parse(in.Path); err != nil || u.User != nil || u.RawQuery != "" {
				in.Path = "URL" // it may hold a secret, and other users see the line
			}
			return request.Words("image import {Name} {Path}", &in)
		}, do(volumeops.Images, volumeops.ImageService.ImportOnHost)),
	mutate(http.MethodDelete, "/images/{name}", "removeImage", "Delete an image that has no clones; it can be undeleted for a day", []rpc{commandRPC(&pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{}})},
		withFlags[volumeops.RemoveImage]("image rm {Name}"), do(volumeops.Images, volumeops.ImageService.Remove)),
	mutate(http.MethodPost, "/images/{name}/share", "shareImage", "Let tenants create VMs and clones from an image", sharesImage,
		withFlags[volumeops.ShareImage]("image share {Name}"), do(volumeops.Images, volumeops.ImageService.Share)),
	mutate(http.MethodDelete, "/images/{name}/share", "unshareImage", "Stop sharing an image; its clones keep working", sharesImage,
		withFlags[named]("image unshare {Name}"), byName(volumeops.Images, volumeops.ImageService.Unshare)),
}
