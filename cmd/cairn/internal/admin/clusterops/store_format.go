package clusterops

import (
	"context"
	"fmt"

	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// FormatStore names a disk that gets an empty store.
type FormatStore struct {
	request.Acts

	Host  string `json:"-" path:"name" flag:"host,required" doc:"host that has the disk"`
	Path  string `json:"path" sample:"/dev/sdb" doc:"path of a [[store]] in the host's configuration"`
	Erase bool   `json:"erase,omitempty" flag:"erase" doc:"destroy the data on the disk"`
}

// Format has a host create an empty store on one of its configured disks, and returns
// the store's id.
func (s StoreService) Format(ctx context.Context, r FormatStore) (string, error) {
	rep, err := metaclient.OnHost(ctx, s.Meta, r.Host, pb.HostControlClient.FormatStore, &pb.FormatStoreRequest{Path: r.Path, Erase: r.Erase})
	if err != nil {
		return "", err
	}
	s.Say("store %x is in use at %s on host %s; if it replaces another one, run `cairn store drain` and `cairn store rm` with the old id", rep.Store[:4], rep.Path, r.Host)
	return fmt.Sprintf("%x", rep.Store), nil
}
