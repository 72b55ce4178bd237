// This file defines the operations on base images.

package api

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/cairnstore/cairn/chunk/image"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

type newImage struct {
	Name     string `json:"name" doc:"name"`
	URL      string `json:"url" sample:"https://example.net/debian.qcow2" doc:"HTTP or HTTPS URL without a password or a query, which a host downloads"`
	SHA256   string `json:"sha256,omitempty" doc:"expected SHA-256 checksum of the file"`
	Format   string `json:"format,omitempty" sample:"qcow2" doc:"required image format; default: detected"`
	Replicas uint32 `json:"replicas,omitempty" doc:"number of replicas, 1 to 5; default 3, or as many as there are failure domains"`
}

type shareImage struct {
	named
	Tenants []string `json:"tenants,omitempty" doc:"replaces the tenants that may use it; default: all, including future ones"`
}

func (in shareImage) command() []string {
	return appendIf([]string{"image", "share", in.Name}, len(in.Tenants) > 0, "--tenant", strings.Join(in.Tenants, ","))
}

var sharesImage = []rpc{commandRPC(&pb.Command_ShareImage{ShareImage: &pb.ShareImage{}})}

var imageOps = []op{
	get("/images", "images", "List the base images", seeVolumes, fixedCommand[none]("image", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]admin.Golden, error) {
			out := []admin.Golden{}
			err := s.Images().Each(ctx, func(g admin.Golden) { out = append(out, g) })
			return out, err
		}),
	mutate(http.MethodPost, "/images", "importImage", "Import a base image from a URL", []rpc{commandRPC(&pb.Command_CreateTask{CreateTask: &pb.CreateTask{Task: &pb.Task{Kind: "import"}}})},
		importCommandLine,
		func(ctx context.Context, s *admin.Session, in newImage) (_ none, err error) {
			src := image.Source{Path: in.URL, Web: true, Format: in.Format}
			if in.SHA256 != "" {
				if src.SHA256, err = image.ParseSHA256(in.SHA256); err != nil {
					return none{}, err
				}
			}
			return none{}, s.Images().ImportOnHost(ctx, in.Name, src, in.Replicas)
		}),
	mutate(http.MethodDelete, "/images/{name}", "removeImage", "Delete an image that has no clones; it can be undeleted for a day", []rpc{commandRPC(&pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{}})},
		func(in named) []string { return []string{"image", "rm", in.Name} },
		func(ctx context.Context, s *admin.Session, in named) (none, error) {
			return none{}, s.Images().Remove(ctx, in.Name, admin.DefaultKeep)
		}),
	mutate(http.MethodPost, "/images/{name}/share", "shareImage", "Let tenants create VMs and clones from an image", sharesImage, shareImage.command,
		func(ctx context.Context, s *admin.Session, in shareImage) (none, error) {
			if in.Tenants != nil && len(in.Tenants) == 0 {
				return none{}, status.Errorf(status.Invalid, "the list of tenants is empty: name one, or omit it to share the image with all")
			}
			return none{}, s.Images().Share(ctx, in.Name, in.Tenants)
		}),
	mutate(http.MethodDelete, "/images/{name}/share", "unshareImage", "Stop sharing an image; its clones keep working", sharesImage,
		func(in named) []string { return []string{"image", "unshare", in.Name} },
		func(ctx context.Context, s *admin.Session, in named) (none, error) {
			return none{}, s.Images().Unshare(ctx, in.Name)
		}),
}

// importCommandLine omits the parts of the URL that may be secret, because other users see the line.
func importCommandLine(in newImage) []string {
	shown := "URL"
	if u, err := url.Parse(in.URL); err == nil && u.User == nil && u.RawQuery == "" {
		shown = in.URL
	}
	cmd := appendIf(appendIf([]string{"image", "import", in.Name, shown}, in.SHA256 != "", "--sha256", in.SHA256), in.Format != "", "--format", in.Format)
	return appendIf(cmd, in.Replicas > 0, "--replicas", fmt.Sprint(in.Replicas))
}
