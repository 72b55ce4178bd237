// This file shows and sets whether the cluster's stores compress.

package clusterops

import (
	"context"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// Compression is the JSON form of the setting.
type Compression struct {
	_ struct{} `doc:"the cluster's setting for compression"`

	Compression string `json:"compression" enum:"on,off" doc:"whether stores compress their older blocks"`
}

// Compression returns the setting.
func (s StoreService) Compression(ctx context.Context) (Compression, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	return Compression{Compression: state.OnOff(rep.GetCompression())}, err
}

// SetCompression changes the setting.
type SetCompression struct {
	request.Sets `kind:"compression"`

	Compression string `json:"compression,omitempty" flag:"set,nonempty" enum:"on,off" typical:"true" doc:"on or off"`
}

// Validate refuses other values.
func (r SetCompression) Validate() error { return volumeops.CheckCompression(r.Compression) }

// SetCompression starts or stops the compression of further blocks.
func (s StoreService) SetCompression(ctx context.Context, r SetCompression) error {
	if err := r.Validate(); err != nil || r.Compression == "" {
		return err
	}
	return s.Do(ctx, &pb.Command{Op: &pb.Command_SetCompression{SetCompression: &pb.SetCompression{On: r.Compression == "on"}}})
}

func init() { admin.ObjectKinds["compression"] = admin.ObjectKind{Read: readCompression} }

func readCompression(ctx context.Context, s *admin.Session, _ string) (any, error) {
	return Stores(s).Compression(ctx)
}
