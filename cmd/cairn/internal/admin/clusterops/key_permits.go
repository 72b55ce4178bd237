// This file obtains the permits with which a joining host fetches encryption keys.

package clusterops

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// permitWait is the timeout for one host's permit.
const permitWait = 3 * time.Second

// keyPermits returns the permits for a token. Only a key that the request names must be available.
func (s HostService) keyPermits(ctx context.Context, r CreateHostToken) (permits []*pb.KeyPermit, err error) {
	if r.NoKeys {
		return nil, nil
	}
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}})
	if err != nil {
		return nil, err
	}
	names := r.Keys
	if len(names) == 0 {
		names = usualKeys(rep, r.Host)
	}
	for _, name := range names {
		p, err := s.keyPermit(ctx, rep, &pb.PermitKeyRequest{Key: name, Host: r.Host, ValidSeconds: int64(r.ValidSeconds)})
		switch k := status.Of(err); {
		case err == nil:
			permits = append(permits, p)
			if len(r.Keys) == 0 && name != vault.Default { // the choice rests on what the hosts report
				s.Say("the token includes key %s: --keys chooses others", name)
			}
		case len(r.Keys) > 0:
			return nil, fmt.Errorf("the token cannot include key %s: %w", name, err)
		case k != status.Unsupported && k != status.Permission:
			s.Say("the token does not include key %s: %v", name, err)
		}
	}
	return permits, nil
}

// usualKeys returns the keys that a returning host had. For a new host, it returns the default key
// and those that no host is kept from. Another key of the same name counts only for the default key.
func usualKeys(rep *pb.QueryReply, host string) (names []string) {
	hosts, cluster := rep.Hosts, state.FingerprintsOf(rep)
	returning := slices.IndexFunc(hosts, func(h *pb.HostState) bool { return h.Host.Name == host })
	if returning >= 0 {
		hosts = hosts[returning : returning+1]
	}
	for _, name := range slices.Sorted(maps.Keys(cluster)) {
		lacks := func(h *pb.HostState) bool {
			if name == vault.Default {
				return returning >= 0 && h.Host.Wraps[name] == ""
			}
			return h.Host.Wraps[name] != cluster[name]
		}
		if !slices.ContainsFunc(hosts, lacks) {
			names = append(names, name)
		}
	}
	return names
}

func (s HostService) keyPermit(ctx context.Context, rep *pb.QueryReply, r *pb.PermitKeyRequest) (permit *pb.KeyPermit, err error) {
	err = WithKeyHolder(ctx, rep, r.Key, permitWait, func(ctx context.Context, h *pb.Host) error {
		got, err := client.CallHost(ctx, s.Meta, h, pb.HostControlClient.PermitKey, r)
		permit = got.GetPermit()
		return err
	})
	return permit, err
}

// WithKeyHolder calls f for the running hosts that have the cluster's key of a name, until it
// succeeds. hosts is the reply to a hosts query, and wait is the timeout of each call.
func WithKeyHolder(ctx context.Context, hosts *pb.QueryReply, key string, wait time.Duration, f func(context.Context, *pb.Host) error) (err error) {
	want := state.FingerprintsOf(hosts)[key]
	err = status.Errorf(status.NotFound, "no running host has it: see `cairn key ls`")
	for _, h := range hosts.Hosts {
		if err != nil && h.Up && want != "" && h.Host.Wraps[key] == want {
			ctx, cancel := context.WithTimeout(ctx, wait)
			err = f(ctx, h.Host)
			cancel()
		}
	}
	return err
}

// checkKeysStay refuses to give up a host that is the last with a key that a volume needs, even a deleted one.
func (s HostService) checkKeysStay(ctx context.Context, host string) error {
	keys, err := userops.Security(s.Session).EncryptionKeys(ctx)
	keys = slices.DeleteFunc(keys, func(k userops.EncryptionKey) bool {
		return k.State == "missing" || k.State == "wrong" || !slices.Equal(k.Hosts, []string{host})
	})
	if len(keys) == 0 {
		return err
	}
	check := func(v *pb.Volume) error {
		needed := append([]string{v.WrappedBy}, v.OtherKeys...)
		for _, l := range v.Layers {
			needed = append(needed, l.Keys...)
		}
		if at := slices.IndexFunc(keys, func(k userops.EncryptionKey) bool { return slices.Contains(needed, k.Name) }); at >= 0 {
			return status.Errorf(status.Held, "host %s is the last with encryption key %q, without which volume %s is lost: copy the key file to another "+
				"host and add it there as a [[key]], or add --forget-key", host, keys[at].Name, v.Name)
		}
		return nil
	}
	if err := volumeops.Volumes(s.Session).Each(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volumes{Volumes: true}}, check); err != nil {
		return err
	}
	return volumeops.Volumes(s.Session).Each(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_DeletedVolumes{DeletedVolumes: true}}, check)
}
