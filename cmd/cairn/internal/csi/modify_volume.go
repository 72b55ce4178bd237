// This file implements the mutable parameters of a VolumeAttributesClass.

package csi

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// mutableNames are the parameters that can change while a volume is in use.
var mutableNames = []string{"replicas", "iops", "bandwidth", "min-iops", "min-bandwidth"}

// mutableParams holds the mutable parameters that were given. The others keep their values.
type mutableParams struct {
	replicas uint32
	values   map[string]uint64
}

// parseMutable parses the mutable parameters. only must contain no other keys and takes precedence.
// rest may also contain mutable parameters, which are removed from it.
func parseMutable(only map[string]string, rest map[string]string) (c mutableParams, err error) {
	c.values = map[string]uint64{}
	for key := range only {
		if !slices.Contains(mutableNames, key) && !strings.HasPrefix(key, kubernetesPrefix) {
			return c, gstatus.Errorf(codes.InvalidArgument, "%s is not a mutable parameter: valid ones are %s", key, strings.Join(mutableNames, ", "))
		}
	}
	for i, m := range []map[string]string{only, rest} {
		for _, key := range mutableNames {
			text, has := m[key]
			if !has {
				continue
			}
			n, err := strconv.ParseUint(text, 10, 32)
			if strings.HasSuffix(key, "bandwidth") {
				n, err = units.ParseSize(text)
			}
			if err != nil || key == "replicas" && (n < 1 || n > 5) {
				return c, gstatus.Errorf(codes.InvalidArgument, "invalid value for %s: %q", key, text)
			}
			if _, set := c.values[key]; !set {
				c.values[key] = n
			}
			if i > 0 {
				delete(m, key)
			}
		}
	}
	c.replicas = uint32(c.values["replicas"])
	return c, nil
}

// qos returns the QoS parameters that were given.
func (c mutableParams) qos() volumeops.QoSChange {
	given := func(key string) *uint64 {
		if n, ok := c.values[key]; ok {
			return &n
		}
		return nil
	}
	return volumeops.QoSChange{MaxIOPS: given("iops"), MaxBandwidth: given("bandwidth"), MinIOPS: given("min-iops"), MinBandwidth: given("min-bandwidth")}
}

// ControllerModifyVolume implements csi.ControllerServer.
func (d *driver) ControllerModifyVolume(ctx context.Context, r *csi.ControllerModifyVolumeRequest) (*csi.ControllerModifyVolumeResponse, error) {
	if r.VolumeId == "" {
		return nil, missing("volume_id")
	}
	v, err := d.volume(ctx, r.VolumeId)
	if err != nil {
		return nil, err
	}
	c, err := parseMutable(r.MutableParameters, nil)
	if err != nil {
		return nil, err
	}
	op := volumeops.UpdateVolume{Name: byID(v.Volume), QoSChange: c.qos()}
	if c.replicas != v.Replicas || v.ReplicasWanted > 0 {
		op.Replicas = c.replicas
	}
	if err := op.QoSChange.Check(v.Volume); err != nil { // before the replica count changes
		return nil, err
	}
	if err := volumeops.Volumes(d.s).Update(ctx, op); err != nil {
		return nil, err
	}
	return &csi.ControllerModifyVolumeResponse{}, nil
}
