package clusterops

import (
	"context"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file lists the witnesses, and declares a group of them lost.

// Witness is the JSON form of a host whose fencing agent votes on VM failover.
type Witness struct {
	_ struct{} `doc:"a host that votes on VM failover"`

	Host  string `json:"host" doc:"name of the host"`
	Heard bool   `json:"heard" doc:"whether a majority of the metadata nodes is in contact with its fencing agent"`
	Goes  bool   `json:"goes" doc:"whether other hosts are replacing it"`
}

// Witnesses lists the witness hosts.
func (s HostService) Witnesses(ctx context.Context) ([]Witness, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}})
	if err != nil {
		return nil, err
	}
	heard := map[string]bool{}
	for _, h := range rep.Hosts {
		heard[h.Host.Name] = !health.ViewHost(h).GuardAway
	}
	out := []Witness{}
	for _, name := range rep.Witnesses.GetHosts() {
		out = append(out, Witness{Host: name, Heard: heard[name]})
	}
	for _, name := range rep.Witnesses.GetBefore() {
		if !slices.Contains(rep.Witnesses.Hosts, name) {
			out = append(out, Witness{Host: name, Heard: heard[name], Goes: true})
		}
	}
	return out, nil
}

// LoseWitnesses names witnesses that will not return.
type LoseWitnesses struct {
	request.Acts `only:"lost"`

	Hosts []string `json:"hosts" flag:"lost,list" doc:"witnesses whose machines are permanently off; one that is merely partitioned could let a VM run twice"`
}

// LoseWitnesses declares witnesses permanently lost, so that the others proceed without them.
func (s HostService) LoseWitnesses(ctx context.Context, r LoseWitnesses) error {
	if len(r.Hosts) == 0 {
		return status.Errorf(status.Invalid, "hosts is empty: name the witnesses whose machines are permanently off")
	}
	return s.Do(ctx, &pb.Command{Op: &pb.Command_LoseWitnesses{LoseWitnesses: &pb.LoseWitnesses{Hosts: r.Hosts}}})
}
