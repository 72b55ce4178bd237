// This file shows and sets the cluster's minimum undelete period.

package volumeops

import (
	"context"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Retention is the JSON form of the minimum undelete period.
type Retention struct {
	_ struct{} `doc:"the minimum undelete period"`

	MinimumSeconds int64 `json:"minimumSeconds" doc:"the period; 0 for none"`
}

// Retention returns the period for which only an administrator can destroy what was deleted.
func (s VolumeService) Retention(ctx context.Context) (Retention, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	return Retention{MinimumSeconds: rep.GetMinimumRetentionSeconds()}, err
}

// SetRetention changes the minimum undelete period.
type SetRetention struct {
	request.Sets `kind:"retention"`

	MinimumSeconds *uint32 `json:"minimumSeconds" flag:"minimum,seconds" doc:"the new period, such as 12h or 7d; 0 for none"`
}

// SetRetention sets that period for later deletions. 0 removes it.
func (s VolumeService) SetRetention(ctx context.Context, r SetRetention) error {
	if r.MinimumSeconds == nil {
		return nil
	}
	return s.Do(ctx, &pb.Command{Op: &pb.Command_SetRetention{SetRetention: &pb.SetRetention{MinimumSeconds: int64(*r.MinimumSeconds)}}})
}

// KeptLonger explains why something was not deleted as soon as was asked.
const KeptLonger = "; it is kept that long because of the cluster's minimum undelete period (`cairn volume retention`)"

// BoundByMinimum reports whether the minimum undelete period is known to apply to the caller.
func (s VolumeService) BoundByMinimum(ctx context.Context) bool {
	_, err := userops.Users(s.Session).Pending(ctx) // only administrators may
	return status.Of(err) == status.Permission
}

func init() { admin.ObjectKinds["retention"] = admin.ObjectKind{Read: readRetention} }

func readRetention(ctx context.Context, s *admin.Session, _ string) (any, error) {
	return Volumes(s).Retention(ctx)
}
