// This file compares the hosts' encryption keys by fingerprint.

package userops

import (
	"context"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// EncryptionKey is a row of `cairn key ls`: the hosts that have the same key under a name.
type EncryptionKey struct {
	_ struct{} `doc:"an encryption key, with the hosts that have it"`

	Name        string   `json:"name" doc:"name"`
	Fingerprint string   `json:"fingerprint" doc:"identifies the key; empty if these hosts have no key of that name"`
	State       string   `json:"state" enum:"current,wrong,disputed,missing" doc:"whether it is the cluster's key of that name"`
	Hosts       []string `json:"hosts" doc:"names of the hosts"`
}

// EncryptionKeys lists the cluster's encryption keys, and the key that each host has under each
// name.
func (s SecurityService) EncryptionKeys(ctx context.Context) ([]EncryptionKey, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}})
	if err != nil {
		return nil, err
	}
	var out []EncryptionKey
	cluster := state.FingerprintsOf(rep)
	for _, name := range slices.Sorted(maps.Keys(cluster)) {
		want, hosts := cluster[name], map[string][]string{}
		if want != "" {
			hosts[want] = []string{}
		}
		for _, h := range rep.Hosts {
			has := h.Host.Wraps[name]
			hosts[has] = append(hosts[has], h.Host.Name)
		}
		for _, has := range slices.Sorted(maps.Keys(hosts)) {
			out = append(out, EncryptionKey{Name: name, Fingerprint: has, State: keyState(has, want), Hosts: hosts[has]})
		}
	}
	return out, nil
}

func keyState(has, want string) string {
	switch {
	case has == "":
		return "missing"
	case want == "":
		return "disputed"
	case has != want:
		return "wrong"
	}
	return "current"
}

// AdoptKey names a host's encryption key.
type AdoptKey struct {
	request.Acts

	Name string `json:"-" path:"name" doc:"name"`
	Host string `json:"host" flag:"host,required" doc:"host that has the correct key"`
}

// AdoptKey makes one host's encryption key of the given name the cluster's key of that name.
func (s SecurityService) AdoptKey(ctx context.Context, r AdoptKey) error {
	return s.Do(ctx, &pb.Command{Op: &pb.Command_AdoptKey{AdoptKey: &pb.AdoptKey{Name: r.Name, Host: r.Host}}})
}
