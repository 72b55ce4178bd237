// This file defines the operations on stores and their disks.

package api

import (
	"cmp"
	"context"
	"net/http"
	"path"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// checkAbsolute refuses a relative path, which this node cannot resolve.
func checkAbsolute(d clusterops.NewDisk) error {
	if !path.IsAbs(d.Path) {
		return status.Errorf(status.Invalid, "path must be absolute, such as /dev/disk/by-id/nvme-eui.0025385b")
	}
	return nil
}

const fullPace = 1 << 40

var (
	retireStore = []rpc{commandRPC(&pb.Command_RetireStore{RetireStore: &pb.RetireStore{}})}
	addStore    = []rpc{hostRPC("AddStore")}
	scrubStore  = []rpc{hostRPC("ScrubStore")}
)

var storeOps = []op{
	get("/stores", "stores", "List the stores with their disks", seeCluster, fixedCommand[none]("store", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) (stores []health.Store, err error) {
			hosts, err := s.HostViews(ctx)
			for _, h := range hosts {
				stores = append(stores, h.Stores...)
			}
			return stores, err
		}),
	get("/stores/{name}", "store", "Show a store: its disk, contents and last scrub", []rpc{hostRPC("ShowStore")}, func(in named) []string { return []string{"store", "show", in.Name, "-o", "json"} },
		func(ctx context.Context, s *admin.Session, in named) (*clusterops.StoreDetail, error) {
			return clusterops.Stores(s).Show(ctx, in.Name)
		}),
	get("/compression", "compression", "Show whether stores compress their older blocks", seeTenants, fixedCommand[none]("store", "compression", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) (clusterops.Compression, error) {
			return clusterops.Stores(s).Compression(ctx)
		}),
	mutate(http.MethodPost, "/compression", "setCompression", "Turn compression on or off", []rpc{commandRPC(&pb.Command_SetCompression{SetCompression: &pb.SetCompression{}})},
		withFlags[clusterops.SetCompression]("store compression"), ifAnyOption(do(clusterops.Stores, clusterops.StoreService.SetCompression))),
	mutate(http.MethodPost, "/stores/{name}/retire", "retireStore", "Drain a store: move its replicas to other stores", retireStore,
		withFlags[clusterops.RetireStore]("store retire {Name}"), do(clusterops.Stores, clusterops.StoreService.Retire)),
	mutate(http.MethodDelete, "/stores/{name}", "removeStore", "Remove a drained store from its host and from the cluster", []rpc{commandRPC(&pb.Command_RemoveStore{RemoveStore: &pb.RemoveStore{}})},
		withFlags[clusterops.RemoveStore]("store rm {Name}"), do(clusterops.Stores, clusterops.StoreService.Remove)),
	mutate(http.MethodPost, "/stores/{name}/resume", "resumeStore", "Return a drained store to service", retireStore, withFlags[named]("store resume {Name}"),
		func(ctx context.Context, s *admin.Session, in named) (none, error) {
			return none{}, clusterops.Stores(s).Retire(ctx, clusterops.RetireStore{Name: in.Name, Undo: true})
		}),
	mutate(http.MethodPost, "/hosts/{name}/stores", "addStore", "Add a disk to a running host", addStore,
		withFlags[clusterops.AddStore]("store add {Path}"),
		func(ctx context.Context, s *admin.Session, in clusterops.AddStore) (*clusterops.StoreDisk, error) {
			if err := checkAbsolute(in.NewDisk); err != nil {
				return nil, err
			}
			return clusterops.Stores(s).Add(ctx, in)
		}),
	mutate(http.MethodPost, "/stores/{name}/replace", "replaceStore", "Replace a working or failed disk of a running host", addStore, withFlags[clusterops.ReplaceStore]("store replace {Old} {Path}"), replaceStore),
	mutate(http.MethodPost, "/hosts/{name}/format", "formatStore", "Create an empty store on a replaced or foreign disk", []rpc{hostRPC("FormatStore")},
		withFlags[clusterops.FormatStore]("store format {Path}"),
		func(ctx context.Context, s *admin.Session, in clusterops.FormatStore) (*clusterops.StoreDisk, error) {
			id, err := clusterops.Stores(s).Format(ctx, in)
			return &clusterops.StoreDisk{ID: id, Host: in.Host, Path: in.Path}, err
		}),
	mutate(http.MethodPost, "/stores/{name}/grow", "growStore", "Grow a store while it serves", []rpc{hostRPC("GrowStore")},
		withFlags[clusterops.GrowStore]("store grow {Name}"), call(clusterops.Stores, clusterops.StoreService.Grow)),
	mutate(http.MethodPost, "/stores/{name}/scrub", "scrubStore", "Scrub a store in the background", scrubStore, withFlags[clusterops.ScrubStore]("store scrub {Name}"), runScrub),
	mutate(http.MethodPost, "/stores/{name}/verify", "verifyStore", "Verify a store at full speed, and fail if it is damaged", scrubStore, withFlags[named]("store verify {Name}"),
		func(ctx context.Context, s *admin.Session, in named) (*clusterops.StoreDetail, error) {
			return runScrub(ctx, s, clusterops.ScrubStore{Name: in.Name, Pace: fullPace, Wait: true})
		}),
}

func replaceStore(ctx context.Context, s *admin.Session, in clusterops.ReplaceStore) (*clusterops.Replacement, error) {
	old, err := clusterops.Stores(s).Find(ctx, in.Old)
	if err != nil {
		return nil, err
	}
	if err := checkAbsolute(in.NewDisk); err != nil {
		return nil, err
	}
	in.Host = cmp.Or(in.Host, old.Host)
	return clusterops.Stores(s).Replace(ctx, in)
}

func runScrub(ctx context.Context, s *admin.Session, in clusterops.ScrubStore) (*clusterops.StoreDetail, error) {
	done, err := clusterops.Stores(s).Scrub(ctx, in)
	switch {
	case err != nil:
		return nil, err
	case done != nil:
		return done, done.Verdict()
	}
	return clusterops.Stores(s).Show(ctx, in.Name)
}
