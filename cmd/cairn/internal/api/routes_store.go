// This file defines the operations on stores and their disks.

package api

import (
	"cmp"
	"context"
	"net/http"
	"path"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// disk describes the disk for a new store.
type disk struct {
	Path  string `json:"path" sample:"/dev/sdb" doc:"absolute path of a block device, or of a file to create, on the host"`
	Size  uint64 `json:"sizeBytes,omitempty" flag:"size,size" doc:"size of a file; not allowed for a device"`
	Thin  bool   `json:"thin,omitempty" flag:"thin" doc:"allocate the file's space on demand"`
	Class string `json:"class,omitempty" flag:"class" enum:"fast,slow" doc:"slow is for cold data"`
	Erase bool   `json:"erase,omitempty" flag:"erase" doc:"destroy the data on the disk"`
}

// on returns the disk for the service. This node cannot resolve a relative path.
func (d disk) on(host string) (admin.NewDisk, error) {
	if !path.IsAbs(d.Path) {
		return admin.NewDisk{}, status.Errorf(status.Invalid, "path must be absolute, such as /dev/disk/by-id/nvme-eui.0025385b")
	}
	return admin.NewDisk{Host: host, Path: d.Path, SizeBytes: d.Size, Thin: d.Thin, Class: d.Class, Erase: d.Erase}, nil
}

type newStore struct {
	named
	disk
}

type formatting struct {
	named
	Path  string `json:"path" sample:"/dev/sdb" doc:"path of a [[store]] in the host's configuration"`
	Erase bool   `json:"erase,omitempty" flag:"erase" doc:"destroy the data on the disk"`
}

type storeSize struct {
	named
	Size uint64 `json:"sizeBytes,omitempty" flag:"size,size" doc:"new size of a file; a device grows to its own size"`
}

type scrub struct {
	named
	Pace uint64 `json:"bytesPerSecond,omitempty" flag:"pace,size" doc:"read rate; default 32 MiB/s"`
	Wait bool   `json:"wait,omitempty" flag:"wait" doc:"wait for the end, and fail if damage is found"`
}

const (
	scrubPace = 32 << 20
	fullPace  = 1 << 40
)

var (
	retireStore = []rpc{commandRPC(&pb.Command_RetireStore{RetireStore: &pb.RetireStore{}})}
	addStore    = []rpc{hostRPC("AddStore")}
	scrubStore  = []rpc{hostRPC("ScrubStore")}
)

var storeOps = []op{
	get("/stores", "stores", "List the stores with their disks", seeCluster, fixedCommand[none]("store", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) (stores []health.Store, err error) {
			hosts, err := s.Hosts().List(ctx)
			for _, h := range hosts {
				stores = append(stores, h.Stores...)
			}
			return stores, err
		}),
	get("/stores/{name}", "store", "Show a store: its disk, contents and last scrub", []rpc{hostRPC("ShowStore")}, func(in named) []string { return []string{"store", "show", in.Name, "-o", "json"} },
		func(ctx context.Context, s *admin.Session, in named) (*admin.StoreDetail, error) {
			return s.Stores().Show(ctx, in.Name)
		}),
	mutate(http.MethodPost, "/stores/{name}/retire", "retireStore", "Drain a store: move its replicas to other stores", retireStore,
		func(in retire) []string { return appendIf([]string{"store", "retire", in.Name}, in.Undo, "--undo") },
		func(ctx context.Context, s *admin.Session, in retire) (none, error) {
			return none{}, s.Stores().Retire(ctx, in.Name, in.Undo)
		}),
	mutate(http.MethodDelete, "/stores/{name}", "removeStore", "Remove a drained store from its host and from the cluster", []rpc{commandRPC(&pb.Command_RemoveStore{RemoveStore: &pb.RemoveStore{}})},
		func(in named) []string { return []string{"store", "rm", in.Name} },
		func(ctx context.Context, s *admin.Session, in named) (none, error) {
			return none{}, s.Stores().Remove(ctx, in.Name)
		}),
	mutate(http.MethodPost, "/stores/{name}/resume", "resumeStore", "Return a drained store to service", retireStore, withFlags[named]("store resume {Name}"),
		func(ctx context.Context, s *admin.Session, in named) (none, error) {
			return none{}, s.Stores().Retire(ctx, in.Name, true)
		}),
	mutate(http.MethodPost, "/hosts/{name}/stores", "addStore", "Add a disk to a running host", addStore, withFlags[newStore]("store add {Path} --host {Name}"),
		func(ctx context.Context, s *admin.Session, in newStore) (*admin.StoreDisk, error) {
			d, err := in.on(in.Name)
			if err != nil {
				return nil, err
			}
			return s.Stores().Add(ctx, d)
		}),
	mutate(http.MethodPost, "/stores/{name}/replace", "replaceStore", "Replace a working or failed disk of a running host", addStore, withFlags[newStore]("store replace {Name} {Path}"), replaceStore),
	mutate(http.MethodPost, "/hosts/{name}/format", "formatStore", "Create an empty store on a replaced or foreign disk", []rpc{hostRPC("FormatStore")}, withFlags[formatting]("store format {Path} --host {Name}"),
		func(ctx context.Context, s *admin.Session, in formatting) (*admin.StoreDisk, error) {
			id, err := s.Stores().Format(ctx, in.Name, in.Path, in.Erase)
			return &admin.StoreDisk{ID: id, Host: in.Name, Disk: health.Disk{Path: in.Path}}, err
		}),
	mutate(http.MethodPost, "/stores/{name}/grow", "growStore", "Grow a store while it serves", []rpc{hostRPC("GrowStore")}, withFlags[storeSize]("store grow {Name}"),
		func(ctx context.Context, s *admin.Session, in storeSize) (*admin.GrownStore, error) {
			return s.Stores().Grow(ctx, in.Name, in.Size)
		}),
	mutate(http.MethodPost, "/stores/{name}/scrub", "scrubStore", "Scrub a store in the background", scrubStore, withFlags[scrub]("store scrub {Name}"), runScrub),
	mutate(http.MethodPost, "/stores/{name}/verify", "verifyStore", "Verify a store at full speed, and fail if it is damaged", scrubStore, withFlags[named]("store verify {Name}"),
		func(ctx context.Context, s *admin.Session, in named) (*admin.StoreDetail, error) {
			return runScrub(ctx, s, scrub{in, fullPace, true})
		}),
}

func replaceStore(ctx context.Context, s *admin.Session, in newStore) (*admin.Replacement, error) {
	old, err := s.Stores().Find(ctx, in.Name)
	if err != nil {
		return nil, err
	}
	d, err := in.on(old.Host)
	if err != nil {
		return nil, err
	}
	return s.Stores().Replace(ctx, in.Name, d)
}

func runScrub(ctx context.Context, s *admin.Session, in scrub) (*admin.StoreDetail, error) {
	done, err := s.Stores().Scrub(ctx, in.Name, cmp.Or(in.Pace, scrubPace), in.Wait)
	switch {
	case err != nil:
		return nil, err
	case done != nil:
		return done, done.Verdict()
	}
	return s.Stores().Show(ctx, in.Name)
}
