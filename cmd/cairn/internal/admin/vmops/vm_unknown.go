// This file ends machines whose VMs the metadata does not know.

package vmops

import (
	"context"
	"maps"
	"slices"

	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// stopUnknown forces off the machines of a name that no VM has. It returns notFound if no host
// reports one, as is always the case for a tenant user.
func (s VMService) stopUnknown(ctx context.Context, name string, notFound error) error {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}})
	if err != nil {
		return err
	}
	replies := s.PollHosts(ctx, rep.Hosts, &pb.HostStatusRequest{}).Replies
	for _, host := range slices.Sorted(maps.Keys(replies)) {
		if !slices.Contains(replies[host].GetMachines(), name) {
			continue
		}
		err := metaclient.TellHost(ctx, s.Meta, host, pb.HostControlClient.StopVM, &pb.VMRef{Vm: name, Force: true})
		if err != nil && status.Of(err) != status.NotFound {
			return err
		}
		s.Say("VM %s, which the metadata does not know, has been stopped on host %s", name, host)
		notFound = nil
	}
	return notFound
}
