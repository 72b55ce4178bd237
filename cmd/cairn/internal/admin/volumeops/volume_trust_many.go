// This file selects the volumes to trust, and reports on each.

package volumeops

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// TrustOptions apply to any number of volumes.
type TrustOptions struct {
	Force bool `json:"force,omitempty" flag:"force" doc:"open a volume even if a store is unreachable or a chunk is missing, and lose the affected data"`
}

// TrustVolumes describes how to trust volumes that are named.
type TrustVolumes struct {
	request.Acts

	TrustOptions
	Parents map[uint32]uint32 `json:"parents,omitempty" flag:"parent" doc:"LAYER=PARENT, if the stores do not show whether the volume was rolled back; the error lists the choices"`
	Header  bool              `json:"header,omitempty" flag:"header" doc:"accept an encryption header that does not match the metadata's record"`
}

// TrustNamed trusts the named volumes or, if there are no names, all closed volumes and those that only the
// stores have. With r.Header, it trusts only their encryption headers.
func (s VolumeService) TrustNamed(ctx context.Context, names []string, r TrustVolumes) error {
	if r.Header && (r.Force || len(r.Parents) > 0) {
		return status.Errorf(status.Invalid, "--header cannot be combined with --force or --parent")
	}
	if len(r.Parents) > 0 && len(names) != 1 {
		return status.Errorf(status.Invalid, "--parent names layers of one volume: name exactly one")
	}
	t := &Truster{Session: s.Session, Force: r.Force, Parents: r.Parents}
	var missing []error
	if len(names) == 0 && !r.Header {
		var err error
		if missing, err = t.adoptAll(ctx); err != nil {
			return err
		}
	}
	volumes, err := toTrust(ctx, t.Session, names)
	switch {
	case err != nil:
		return err
	case r.Header:
		return trustHeaders(ctx, t, volumes)
	case len(volumes) == 1 && len(missing) == 0:
		return trustOne(ctx, t, volumes[0])
	}
	return trustEach(ctx, t, volumes, missing)
}

func trustHeaders(ctx context.Context, t *Truster, volumes []*pb.Volume) error {
	for _, v := range volumes {
		if err := t.TrustHeader(ctx, v); err != nil {
			return err
		}
		t.Session.Say("the encryption header of volume %s is trusted from its next attach on", v.Name)
	}
	return nil
}

// toTrust returns the named volumes or, if there are no names, all closed volumes.
func toTrust(ctx context.Context, s *admin.Session, names []string) (out []*pb.Volume, err error) {
	ctx, cancel := context.WithTimeout(ctx, admin.ShortWait)
	defer cancel()
	for _, name := range names {
		v, err := s.Meta.Volume(ctx, name)
		if err != nil {
			return nil, err
		}
		out = append(out, v)
	}
	if len(names) > 0 {
		return out, nil
	}
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volumes{Volumes: true}})
	for _, v := range rep.GetVolumes() {
		if v.RestoredUnixNs > 0 {
			out = append(out, v)
		}
	}
	return out, err
}

// trustEach continues after a failure, and returns an error of the same kind as the first failure. missing
// has the errors of volumes that could not be taken from the stores.
func trustEach(ctx context.Context, t *Truster, volumes []*pb.Volume, missing []error) error {
	var failed []string
	var kind status.Kind
	for _, err := range missing {
		kind = cmp.Or(kind, status.Of(err))
		t.Session.Say("%v", err)
	}
	for _, v := range volumes {
		err := trustOne(ctx, t, v)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err == nil {
			continue
		}
		kind, failed = cmp.Or(kind, status.Of(err)), append(failed, v.Name)
		t.Session.Say("%v", err)
	}
	done := fmt.Sprintf("%d of %d volumes are trusted", len(volumes)-len(failed), len(volumes)+len(missing))
	if len(missing) > 0 {
		failed = append(failed, "those that only the stores have")
	}
	if len(failed) > 0 {
		return status.Errorf(kind, "%s; see above for %s", done, strings.Join(failed, ", "))
	}
	t.Session.Say("%s", done)
	return nil
}

func trustOne(ctx context.Context, t *Truster, v *pb.Volume) error {
	if w := ViewVolume(v); !w.Closed && w.Recovered == nil {
		if _, hopeless := health.LeftHealth(w); hopeless {
			return status.Errorf(status.Corrupt, "volume %s has no in-sync replica, and trust does not change that; run `cairn volume recover %s` to see what can be recovered", v.Name, v.Name)
		}
		if at := UntrustedLoss(v); at != 0 && !t.Force { // repeating the command that has accepted a loss must not confirm it
			if err := t.Trust(ctx, v); err != nil { // it checks the caller's role
				return err
			}
			return Volumes(t.Session).Tag(ctx, ByID(v.Id), LossTrustedTag, fmt.Sprint(at))
		}
		t.Session.Say("volume %s is open, and was not recovered: there is nothing to trust", v.Name)
		return nil
	}
	return t.Trust(ctx, v)
}
