// This file has the lookups that the operations of several subjects need.

package admin

import (
	"context"
	"fmt"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// FindStore returns the store whose ID starts with name, with its last heartbeat.
func (s *Session) FindStore(ctx context.Context, name string) (*pb.StoreState, error) {
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return nil, err
	}
	var found []*pb.StoreState
	for _, h := range hosts {
		for _, st := range h.Stores {
			if name != "" && strings.HasPrefix(fmt.Sprintf("%x", st.Store.Id), strings.ToLower(name)) {
				found = append(found, st)
			}
		}
	}
	switch len(found) {
	case 1:
		return found[0], nil
	case 0:
		return nil, status.Errorf(status.NotFound, "there is no store %q: `cairn store ls` lists them", name)
	}
	return nil, status.Errorf(status.Invalid, "%q matches the IDs of %d stores: specify a longer prefix", name, len(found))
}

// ValueOr returns *p, or fallback if p is nil.
func ValueOr[T any](p *T, fallback T) T {
	if p == nil {
		return fallback
	}
	return *p
}

// HostViews describes all hosts.
func (s *Session) HostViews(ctx context.Context) ([]health.Host, error) {
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return nil, err
	}
	out := []health.Host{}
	for _, h := range hosts {
		out = append(out, s.ViewHost(h))
	}
	return out, nil
}

// AllVMs returns the VMs that the caller may see, by name.
func (s *Session) AllVMs(ctx context.Context) ([]*pb.VM, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vms{Vms: true}})
	return rep.GetVms(), err
}

// VisibleVMs is AllVMs for a view that is also open to roles that see no VMs.
func (s *Session) VisibleVMs(ctx context.Context) ([]*pb.VM, error) {
	vms, err := s.AllVMs(ctx)
	if status.Of(err) == status.Permission {
		return nil, nil
	}
	return vms, err
}

// ViewHost describes a host. A tenant's client gets its control address only in order to call it.
func (s *Session) ViewHost(h *pb.HostState) health.Host {
	w := health.ViewHost(h)
	if s.Meta.ForTenant() {
		w.Control = ""
	}
	return w
}
