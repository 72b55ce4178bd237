package clusterops

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Ban permanently revokes a host's credentials and attaches its volumes on other hosts. The disks
// of its VMs are not moved here: they follow the VMs, which restart elsewhere once the host has
// been down long enough.
func (s HostService) Ban(ctx context.Context, host string) error {
	vms, err := s.AllVMs(ctx)
	if err != nil {
		return err
	}
	var disks []string
	for _, vm := range vms {
		if vm.Host == host && vm.Desired != "stopped" {
			disks = append(append(disks, vm.Volume), vm.Disks...)
		}
	}
	held, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volumes{Volumes: true}, HolderHost: host})
	if err != nil {
		return err
	}
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return err
	}
	err = s.Do(ctx, &pb.Command{Op: &pb.Command_ChangeTrust{ChangeTrust: &pb.ChangeTrust{Remove: []string{keyring.HostName(host)}}}})
	if errors.Is(err, status.NotFound) && slices.ContainsFunc(hosts, func(h *pb.HostState) bool { return h.Host.Name == host }) {
		s.Say("the credentials of host %s are already revoked", host) // resume an interrupted ban
	} else if err != nil {
		return err
	}
	up := slices.DeleteFunc(volumeops.InService(hosts), func(h string) bool { return h == host })
	var errs []error
	for _, v := range held.Volumes {
		if v.HolderHost != host || v.Maintenance || v.Borrowed || slices.Contains(disks, v.Name) {
			continue
		}
		v.HolderHost = ""
		to, err := volumeops.HostFor(v, volumeops.WithKeys(up, hosts, v), nil, true)
		if err == nil {
			_, err = metaclient.OnHost(ctx, s.Meta, to, pb.HostControlClient.AttachVolume, &pb.AttachVolumeRequest{Volume: v.Name, Takeover: true, Force: true})
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("cannot move volume %s from host %s to another host: %w", v.Name, host, err))
			continue
		}
		s.Say("volume %s is attached on host %s", v.Name, to)
	}
	return errors.Join(errs...)
}
